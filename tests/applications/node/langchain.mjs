// LangChain.js: both vector stores add, find, filter and delete documents, and create and drop their indexes.
// A store writes its documents in one transaction, so its keys share a hash tag.
import assert from "node:assert/strict";
import { Embeddings } from "@langchain/core/embeddings";
import { FluentRedisVectorStore, Geo, Num, RedisVectorStore, Tag, Text } from "@langchain/redis";
import { connect, followingRedirects } from "./node-redis.mjs";
import { serve } from "./rounds.mjs";

const TOPICS = ["rain", "shoe", "train"];
// In the order of their distance from "rain".
const TEXTS = { a: "rain all day", b: "rain and more rain on a shoe", c: "a train in the rain", d: "the shoe shop" };
const SCHEMA = [
  { name: "name", type: "text" },
  { name: "labels", type: "tag" },
  { name: "price", type: "numeric", options: { sortable: true } },
  { name: "round", type: "numeric" },
  { name: "place", type: "geo" },
];

/** A stand-in for an embedding model. It counts the words of each topic; the last dimension keeps the vector from being zero. */
class TopicEmbeddings extends Embeddings {
  async embedQuery(text) {
    return [...TOPICS.map((topic) => text.split(" ").filter((word) => word === topic).length), 0.125];
  }

  async embedDocuments(texts) {
    return Promise.all(texts.map((text) => this.embedQuery(text)));
  }
}

const redisClient = await connect();
const embeddings = new TopicEmbeddings({});
const options = (name) => ({ redisClient, indexName: `langchain-${name}`, keyPrefix: `{langchain-${name}}:` });
const basic = new RedisVectorStore(embeddings, options("basic"));
const fluent = new FluentRedisVectorStore(embeddings, { ...options("fluent"), customSchema: SCHEMA });

/**
 * Checks which documents a search for "rain" finds, and their order.
 * @param {RedisVectorStore | FluentRedisVectorStore} store
 * @param {string} names one letter for each document
 * @param {object} [filter]
 * @returns {Promise<void>}
 */
async function expect(store, names, filter) {
  const found = (await store.similaritySearch("rain", 10, filter)).map(({ metadata }) => metadata.name).join("");
  assert.equal(found, names, `${store.indexName} with the filter ${filter} gives "${found}" instead of "${names}"`);
}

/**
 * Rewrites the documents of a store, and checks the searches that need no filter.
 * @param {RedisVectorStore | FluentRedisVectorStore} store
 * @param {(at: number) => object} metadata
 * @returns {Promise<void>}
 */
async function rewrite(store, metadata) {
  const documents = Object.entries(TEXTS).map(([name, pageContent], at) => ({ pageContent, metadata: { name, ...metadata(at) } }));
  const keys = Object.keys(TEXTS).map((name) => store.keyPrefix + name);
  await followingRedirects(redisClient, keys[0], () => store.addDocuments(documents, { keys }));
  await expect(store, "abcd");
  const nearest = await store.similaritySearchWithScore("rain", 2);
  assert.deepEqual(nearest.map(([{ pageContent }]) => pageContent), [TEXTS.a, TEXTS.b]);
  const distances = nearest.map(([, distance]) => Math.abs(distance).toFixed(3));
  assert.deepEqual(distances, ["0.000", "0.107"], "the cosine distances are wrong");
}

/**
 * The basic store keeps the metadata as one text, and filters by its words.
 * @param {number} round
 * @returns {Promise<void>}
 */
async function checkBasic(round) {
  await rewrite(basic, (at) => ({ source: ["the daily news", "a private blog", "the weekly news", "a printed leaflet"][at], round }));
  const [{ metadata }] = await basic.similaritySearch("shoe", 1);
  assert.deepEqual(metadata, { name: "d", source: "a printed leaflet", round });
  await expect(basic, "ac", ["daily", "weekly"]);
  await expect(basic, "", ["radio"]);
  await basic.delete({ ids: ["a", "d"] });
  await expect(basic, "bc");
}

/**
 * The fluent store has a field for each item of the metadata.
 * @param {number} round
 * @returns {Promise<void>}
 */
async function checkFluent(round) {
  await rewrite(fluent, (at) => ({ labels: ["shop", at % 2 ? "second-hand" : "new"], price: 10 * at, round, place: `${at},50` }));
  const [{ metadata }] = await fluent.similaritySearch("shoe", 1);
  assert.deepEqual(metadata, { name: "d", labels: ["shop", "second-hand"], price: 30, round, place: [3, 50] });
  await expect(fluent, "", Num("round").lt(round));
  await expect(fluent, "d", Tag("labels").eq("second-hand").and(Num("price").gt(10)));
  await expect(fluent, "abc", Tag("labels").ne("second-hand").or(Num("price").between(5, 15)));
  await expect(fluent, "bd", Text("content").match("shoes"));
  await expect(fluent, "c", Text("content").wildcard("tra*"));
  await expect(fluent, "b", Text("content").eq("more rain"));
  await expect(fluent, "bcd", Geo("place").within(2, 50, 100, "km"));
  await fluent.delete({ ids: ["b"] });
  await expect(fluent, "d", Tag("labels").eq("second-hand"));
}

/**
 * Creates a store whose keys the library chooses, and drops its index, first without and then with the documents.
 * @returns {Promise<void>}
 */
async function checkDropping() {
  const store = await RedisVectorStore.fromTexts([TEXTS.b], [{ name: "b" }], embeddings, options("temporary"));
  await store.addDocuments([{ pageContent: TEXTS.a, metadata: { name: "a" } }]);
  await expect(store, "ab");
  assert.ok(await store.dropIndex(), "the index was not dropped");
  assert.ok(!(await store.checkIndexExists()), "the dropped index exists");
  await store.createIndex(TOPICS.length + 1);
  await expect(store, "ab");
  await store.delete({ deleteAll: true });
  assert.ok(!(await store.checkIndexExists()), "the deleted store has an index");
  assert.equal(await redisClient.exists([`${store.keyPrefix}0`, `${store.keyPrefix}1`]), 0, "the deleted store has documents");
}

await serve(async (round, isCalm) => {
  await checkBasic(round);
  await checkFluent(round);
  if (isCalm) await checkDropping();
});
