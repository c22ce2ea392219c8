// Vendure: two instances of the shop serve the same administrators and customers, in turn and at the same time.
// The second instance uses OTHER_REGION_URL if it is set. Each is a child process that runs this file.
import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

const ADMINISTRATOR = { identifier: "superadmin", password: "a made-up password" };
const CHANNEL_CACHE_MS = 30_000;

async function serve(url, createsSchema) {
  const vendure = await import("@vendure/core");
  const application = await vendure.bootstrap({
    apiOptions: { hostname: "127.0.0.1", port: 0 },
    logger: new vendure.DefaultLogger({ level: vendure.LogLevel.Error }),
    authOptions: { tokenMethod: "bearer", requireVerification: false, superadminCredentials: ADMINISTRATOR },
    paymentOptions: { paymentMethodHandlers: [vendure.dummyPaymentHandler] },
    dbConnectionOptions: { type: "postgres", url, synchronize: createsSchema },
  });
  process.on("disconnect", () => process.exit());
  process.send(application.getHttpServer().address().port);
}

// Returns the port of a new instance.
async function start(url, role) {
  const env = { ...process.env, VENDURE_DISABLE_TELEMETRY: "true" };
  const child = fork(new URL(import.meta.url), [url, role], { env });
  child.on("exit", (status) => assert.fail(`the ${role} instance has ended with status ${status}`));
  const [port] = await once(child, "message");
  return port;
}

// Returns a function that sends the GraphQL operations of one user's session to instance 0 or 1.
function session(ports, api) {
  let token;
  return async (instance, query) => {
    const headers = { "content-type": "application/json", ...(token && { authorization: `Bearer ${token}` }) };
    const response = await fetch(`http://127.0.0.1:${ports[instance]}/${api}-api`, {
      method: "POST", headers, body: JSON.stringify({ query }) });
    token = response.headers.get("vendure-auth-token") ?? token;
    const { data, errors } = await response.json();
    assert.equal(errors, undefined);
    return Object.values(data)[0];
  };
}

// Sets up taxes and four products, using the instances in turn. Returns the IDs of the products' variants.
async function stock(admin) {
  const { identifier, password } = ADMINISTRATOR;
  await admin(0, `mutation { login(username: "${identifier}", password: "${password}") { __typename } }`);
  const zone = await admin(1, `mutation { createZone(input: { name: "Everywhere" }) { id } }`);
  await admin(0, `mutation { updateChannel(input: {
    id: 1, defaultTaxZoneId: ${zone.id}, defaultShippingZoneId: ${zone.id} }) { __typename } }`);
  await admin(1, `mutation { createTaxCategory(input: { name: "Standard", isDefault: true }) { id } }`);
  await sleep(CHANNEL_CACHE_MS + 1000); // Vendure has no way to refresh another instance's channel.

  const variants = [];
  for (const n of [0, 1, 2, 3]) {
    const product = await admin(n % 2, `mutation { createProduct(input: {
      translations: [{ languageCode: en, name: "P${n}", slug: "p${n}", description: "" }] }) { id } }`);
    const [variant] = await admin(1 - (n % 2), `mutation { createProductVariants(input: [{
      productId: ${product.id}, sku: "s${n}", price: ${100 * (n + 1)}, stockOnHand: 50,
      translations: [{ languageCode: en, name: "V${n}" }] }]) { id } }`);
    variants.push(variant.id);
  }
  return variants;
}

async function shop() {
  const { DATABASE_URL, OTHER_REGION_URL = DATABASE_URL } = process.env;
  const ports = [await start(DATABASE_URL, "first"), await start(OTHER_REGION_URL, "second")];
  const admin = session(ports, "admin");
  const variants = await stock(admin);

  const { items } = await admin(0, "{ products(options: { sort: { id: DESC } }) { items { id name } } }");
  assert.deepEqual(items.map((each) => each.name), ["P3", "P2", "P1", "P0"], "a later product has a higher ID");
  for (const { id } of items) {
    await Promise.all([0, 1].map((instance) => admin(instance, `mutation { updateProduct(input: {
      id: ${id}, enabled: true, translations: [{ languageCode: en, description: "by ${instance}" }] }) { id } }`)));
  }

  for (const home of [0, 1, 0, 1]) {
    const customer = session(ports, "shop");
    const add = async (instance, n) => assert.deepEqual(await customer(instance, `mutation {
      addItemToOrder(productVariantId: ${variants[n]}, quantity: 1) { __typename } }`), { __typename: "Order" });
    await add(home, 0);
    await Promise.all([add(0, 1), add(1, 2)]);
    await add(1 - home, 3);

    const order = await customer(home, "{ activeOrder { subTotal lines { quantity productVariant { sku } } } }");
    const lines = order.lines.map((line) => `${line.quantity} ${line.productVariant.sku}`).toSorted();
    assert.deepEqual([order.subTotal, lines], [1000, ["1 s0", "1 s1", "1 s2", "1 s3"]]);
  }
  console.log("two instances created and saved the same products, and filled four carts together");
  process.exit();
}

await (process.send ? serve(process.argv[2], process.argv[3] === "first") : shop());
