// Liquibase, which is written in Java and uses pgJDBC: two processes race to apply a changelog. It is then rolled back
// and applied again, and the schema is read through JDBC's metadata into a new changelog, which must recreate it.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { promisify } from "node:util";
import pg from "pg";

const { PGHOST, PGPORT, PGDATABASE, PGUSER, PGPASSWORD } = process.env;
const url = (database) => `jdbc:postgresql://${PGHOST}:${PGPORT}/${database}`;

async function liquibase(database, ...words) {
  const jars = ["liquibase-core", "picocli", "postgresql", "snakeyaml", "opencsv", "commons-io", "commons-lang3", "commons-text", "commons-collections4"];
  const home = "node_modules/liquibase/dist/liquibase";
  const path = jars.map((name) => `${home}/internal/lib/${name}.jar`).join(":");
  const login = [`--url=${url(database)}`, `--username=${PGUSER}`, `--password=${PGPASSWORD}`];
  const main = ["-cp", path, "liquibase.integration.commandline.LiquibaseCommandLine", "--search-path=."];
  return (await promisify(execFile)("java", [...main, ...words, ...login])).stdout;
}

const column = (name, type, constraints, more) => ({ column: { name, type, constraints, ...more } });
const key = column("id", "bigint", { primaryKey: true }, { autoIncrement: true });
const changes = [
  { createTable: { tableName: "realm", remarks: "A tenant", columns: [key, column("name", "varchar(36)", { unique: true, nullable: false })] } },
  { createTable: { tableName: "account", columns: [
    key, column("realm_id", "bigint"), column("mail", "varchar(99)"), column("token", "uuid"), column("notes", "clob"),
    column("credit", "decimal(9,2)", undefined, { defaultValueNumeric: 0 }),
    column("made", "timestamp", undefined, { defaultValueComputed: "now()" }),
  ] } },
  { addForeignKeyConstraint: {
    constraintName: "in_realm", baseTableName: "account", baseColumnNames: "realm_id", referencedTableName: "realm",
    referencedColumnNames: "id", onDelete: "CASCADE",
  } },
  { createSequence: { sequenceName: "ticket", startValue: 100, incrementBy: 5 } },
  { tagDatabase: { tag: "first" } },
  { renameColumn: { tableName: "account", oldColumnName: "mail", newColumnName: "email" } },
  { addColumn: { tableName: "account", columns: [column("enabled", "boolean", { nullable: false }, { defaultValueBoolean: true })] } },
  { createIndex: { indexName: "by_email", tableName: "account", unique: true, columns: [{ column: { name: "realm_id" } }, { column: { name: "email", descending: true } }] } },
  { createView: { viewName: "active", selectQuery: "SELECT id, email FROM account WHERE enabled" } },
];
const sets = changes.map((change, id) => ({ changeSet: { id: `${id}`, author: "test", changes: [change] } }));
writeFileSync("realms.csv", "name\nnorth\nsouth\n");
sets.splice(1, 0, { changeSet: { id: "data", author: "test", changes: [{ loadData: { tableName: "realm", file: "realms.csv" } }] } });
writeFileSync("log.json", JSON.stringify({ databaseChangeLog: sets }));

const client = new pg.Client();
await client.connect();
const count = async (table) => Number((await client.query(`SELECT count(*) FROM ${table}`)).rows[0].count);
const log = "--changelog-file=log.json";

await liquibase(PGDATABASE, "update-count", "--count=1", log);
await Promise.all([liquibase(PGDATABASE, "update", log), liquibase(PGDATABASE, "update", log)]);
assert.deepEqual([await count("databasechangelog"), await count("realm")], [sets.length, 2]);
await liquibase(PGDATABASE, "rollback", "--tag=first", log);
await client.query("SELECT mail FROM account");
await liquibase(PGDATABASE, "update", log);

await client.query("CREATE DATABASE copy");
await liquibase(PGDATABASE, "generate-changelog", "--changelog-file=read.yaml");
for (const word of ["in_realm", "by_email", "ticket", "active", "A tenant", "numeric(9, 2)", "autoIncrement"]) {
  assert.ok(readFileSync("read.yaml", "utf8").includes(word), word);
}
await liquibase("copy", "update", "--changelog-file=read.yaml");
const reference = [`--reference-url=${url(PGDATABASE)}`, `--reference-username=${PGUSER}`, `--reference-password=${PGPASSWORD}`];
const report = await liquibase("copy", "diff", ...reference);
assert.deepEqual(report.split("\n").filter((line) => /^(Missing|Unexpected|Changed) (?!Catalog)/.test(line) && !line.includes("NONE")), [], report);
await liquibase("copy", "drop-all");
await client.end();
console.log(`${sets.length} change sets applied, rolled back, read from the catalog and applied to a second database`);
