// node-redis 4, which reads FT.INFO by position: an index of hashes, its queries, and the drop of its documents.
import assert from "node:assert/strict";
import { AggregateGroupByReducers, AggregateSteps, SchemaFieldTypes, createClient } from "redis4";

const client = await createClient({ url: process.argv[2] }).connect();
await client.ft.create(
  "animals",
  { name: SchemaFieldTypes.TEXT, species: SchemaFieldTypes.TAG, age: { type: SchemaFieldTypes.NUMERIC, SORTABLE: true } },
  { ON: "HASH", PREFIX: "animal:" },
);
await client.hSet("animal:1", { name: "Running Fluffy", species: "cat", age: 3 });
await client.hSet("animal:2", { name: "Ginger", species: "cat", age: 4 });
await client.hSet("animal:3", { name: "Rover runs", species: "dog", age: 9 });
await client.hSet("animal:4", { name: "Fido", species: "dog", age: "unknown" });

const info = await client.ft.info("animals");
assert.equal(info.indexName, "animals");
assert.deepEqual([info.numDocs, info.numTerms, info.numRecords].map(Number), [3, 5, 8]);
assert.deepEqual(info.attributes.map((each) => each.type), ["TEXT", "TAG", "NUMERIC"]);

const found = async (query) => (await client.ft.search("animals", query, { SORTBY: "age" })).documents.map((each) => each.id);
assert.deepEqual(await found("@species:{cat}"), ["animal:1", "animal:2"]);
assert.deepEqual(await found("run"), ["animal:1", "animal:3"]);
assert.deepEqual(await found("@age:[4 +inf] -@species:{dog}"), ["animal:2"]);

const REDUCE = { type: AggregateGroupByReducers.SUM, property: "age", AS: "years" };
const STEPS = [{ type: AggregateSteps.GROUPBY, properties: "@species", REDUCE }, { type: AggregateSteps.SORTBY, BY: "@species" }];
const { results } = await client.ft.aggregate("animals", "*", { STEPS });
assert.deepEqual(results.map((row) => [row.species, row.years]), [["cat", "7"], ["dog", "9"]]);

assert.equal(await client.ft.configSet("MAXSEARCHRESULTS", "-1"), "OK");
assert.equal((await client.ft.configGet("MAXSEARCHRESULTS")).MAXSEARCHRESULTS, "unlimited");

await client.ft.dropIndex("animals", { DD: true });
assert.deepEqual(await client.keys("animal:*"), ["animal:4"]); // it has failed to index
await client.quit();
