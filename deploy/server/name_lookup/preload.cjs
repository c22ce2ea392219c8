// Makes a client's Node.js reach the endpoints of `boreal serve` at PGHOSTADDR and PGPORT, as libpq does.
// `boreal service run` names this file in NODE_OPTIONS.

const dns = require("node:dns");
const { Socket } = require("node:net");

const { CLUSTER_ZONE = "", PGHOSTADDR, PGPORT } = process.env;
const domain = CLUSTER_ZONE.split(".").slice(2).join(".");
const isEndpoint = (host) => typeof host === "string" && /^[^.]+\.dsql\.[^.]+\.(.+)/.exec(host)?.[1] === domain;

dns.lookup = new Proxy(dns.lookup, {
  apply: (lookup, self, [host, ...rest]) => lookup.call(self, (isEndpoint(host) && PGHOSTADDR) || host, ...rest),
});

// AWS's connector for node-postgres defaults to port 5432 without reading PGPORT.
const { connect } = Socket.prototype;
Socket.prototype.connect = function (...given) {
  if (given[0] === 5432 && isEndpoint(given[1]) && PGPORT) given[0] = Number(PGPORT);
  return connect.apply(this, given);
};
