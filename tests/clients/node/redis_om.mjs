// redis-om for Node, on hashes and on JSON. It sends no DIALECT, and puts the words of `matches` in single quotes.
import assert from "node:assert/strict";
import { Repository, Schema } from "redis-om";
import { createClient } from "redis4";

const client = await createClient({ url: process.argv[2] }).connect();
const fields = {
  title: { type: "text" },
  artist: { type: "string" },
  year: { type: "number", sortable: true },
  genres: { type: "string[]" },
  live: { type: "boolean" },
  place: { type: "point" },
};
const berlin = { longitude: 13.4, latitude: 52.5 };

for (const dataStructure of ["HASH", "JSON"]) {
  const songs = new Repository(new Schema(`song-${dataStructure}`, fields, { dataStructure }), client);
  await songs.createIndex();
  await songs.save({ title: "running water", artist: "O'Neil & Sons", year: 1, genres: ["folk", "hip-hop"], live: true, place: berlin });
  await songs.save({ title: "Water runs dry", artist: "Boyz II Men", year: 2, genres: ["soul"], live: false });
  await songs.save({ title: "Born to run", artist: "Springsteen", year: 3, genres: ["rock", "folk"], live: false });
  await songs.createIndex(); // as each start of an application does

  const where = (field) => songs.search().where(field);
  const finds = async (search, years) =>
    assert.deepEqual((await search.sortAscending("year").return.all()).map((each) => each.year), years, search.query);
  await finds(where("title").matches("run"), [1, 2, 3]);
  await finds(where("title").matches("water run"), [1, 2]);
  await finds(where("title").does.not.match("water"), [3]);
  await finds(where("title").matches("wat*"), [1, 2]);
  await finds(where("title").matches("watr", { fuzzyMatching: true }), [1, 2]);
  await finds(where("title").matchesExactly("run"), [3]);
  await finds(where("title").matchesExactly("running water"), [1]);
  await finds(where("title").matchesExactly("water running"), []);
  await finds(where("artist").equals("O'Neil & Sons"), [1]);
  await finds(where("genres").containsOneOf("hip-hop", "soul"), [1, 2]);
  await finds(where("genres").contains("folk").and("live").is.false(), [3]);
  await finds(where("year").between(2, 3).or("live").is.true(), [1, 2, 3]);
  await finds(where("place").inRadius((circle) => circle.origin(berlin).radius(5).kilometers), [1]);
  assert.equal(await songs.search().return.count(), 3);
  await songs.dropIndex();
}
await client.quit();
