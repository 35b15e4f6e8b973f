// Redis OM for Node: entities in JSON documents and in hashes are indexed, saved, found, updated and removed.
// Every round rewrites the same keys, which have no hash tag.
import assert from "node:assert/strict";
import { EntityId, Repository, Schema } from "redis-om";
import { connect, followingRedirects } from "./node-redis.mjs";
import { serve } from "./rounds.mjs";

const FIELDS = {
  email: { type: "string" },
  age: { type: "number", sortable: true },
  round: { type: "number" },
  skills: { type: "string[]" },
  story: { type: "text" },
  isActive: { type: "boolean" },
  joined: { type: "date" },
  home: { type: "point" },
};
const LONDON = { longitude: -0.125, latitude: 51.5 };
const NEW_YORK = { longitude: -74, latitude: 40.75 };
const PEOPLE = {
  ada: { age: 36, skills: ["maths", "c++"], story: "programs engines", isActive: true, joined: new Date("2020-01-01"), home: LONDON },
  alan: { age: 41, skills: ["maths"], story: "did not write poems", isActive: false, joined: new Date("2021-01-01"), home: LONDON },
  grace: { age: 85, skills: ["cobol"], story: "did write a program", isActive: true, joined: new Date("2022-01-01"), home: NEW_YORK },
};

const client = await connect();
const prefix = (dataStructure) => `redis-om-node-${dataStructure}`;
const repository = (dataStructure, fields) => new Repository(new Schema(prefix(dataStructure), fields, { dataStructure }), client);

/**
 * Checks the entities that a search finds, from the youngest to the oldest. Small pages make it take several commands.
 * @param {string[]} ids
 * @param {import("redis-om").Search} search
 * @returns {Promise<void>}
 */
async function expect(ids, search) {
  const found = (await search.sortAscending("age").return.all({ pageSize: 2 })).map((entity) => entity[EntityId]);
  assert.deepEqual(found, ids, `${search.query} gives [${found}] instead of [${ids}]`);
}

/**
 * @param {"JSON" | "HASH"} dataStructure
 * @param {number} round
 * @returns {Promise<void>}
 */
async function checkEntities(dataStructure, round) {
  const people = repository(dataStructure, FIELDS);
  const where = (field) => people.search().where(field);
  const save = (id, person) => followingRedirects(client, `${prefix(dataStructure)}:${id}`, () => people.save(id, person));
  await people.createIndex();
  const saved = await Promise.all(Object.keys(PEOPLE).map((id) => save(id, { ...PEOPLE[id], email: `${id}@example.com`, round })));
  assert.deepEqual(await people.fetch("ada"), saved[0]);
  assert.deepEqual(await where("email").equals("grace@example.com").return.first(), saved[2]);
  await expect(["ada", "alan", "grace"], where("round").equals(round));
  await expect(["alan"], where("age").greaterThan(36).and("isActive").is.false());
  await expect(["ada", "grace"], where("skills").containsOneOf("c++", "cobol"));
  await expect(["ada", "grace"], where("skills").does.not.contain("maths").or("age").between(30, 40));
  await expect(["ada", "grace"], where("story").matches("programming"));
  await expect(["alan"], where("story").matchesExactly("not write"));
  await expect(["alan", "grace"], where("joined").after(new Date("2020-06-01")));
  await expect(["ada", "alan"], where("home").inRadius((circle) => circle.origin(0, 51.5).radius(20).kilometers));

  await save("ada", { ...saved[0], age: 90 });
  assert.equal(await people.search().return.maxId("age"), "ada");
  await people.remove("alan");
  await expect(["grace", "ada"], people.search());
  assert.equal(await where("skills").contains("maths").return.count(), 1);
  await save("alan", saved[1]);
}

/**
 * Drops the index, creates it for an older schema, and has the library replace it. The entities stay.
 * @param {"JSON" | "HASH"} dataStructure
 * @returns {Promise<void>}
 */
async function checkMigration(dataStructure) {
  const [old, current] = [repository(dataStructure, { age: FIELDS.age }), repository(dataStructure, FIELDS)];
  await current.dropIndex();
  await assert.rejects(current.search().return.count(), /no such index/i);
  await old.createIndex();
  await expect(["grace", "ada"], old.search().where("age").greaterThan(50));
  await current.createIndex();
  await expect(["alan", "ada"], current.search().where("skills").contains("maths"));
}

await serve(async (round, isCalm) => {
  for (const dataStructure of ["JSON", "HASH"]) {
    await checkEntities(dataStructure, round);
    if (isCalm) await checkMigration(dataStructure);
  }
});
