// What the scenarios share. A duration is either a day, which never passes, or so short that the scenario waits for its effect.
import assert from "node:assert/strict";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import { connect, logged, until } from "../rounds.mjs";

/** @typedef {import("bullmq").Job} Job */

export const HOUR_MS = 3_600_000;
export const DAY_MS = 24 * HOUR_MS;
export const SHORT_MS = 20;
export const TOKEN = "scenario";

export const connection = connect({ standalone: { maxRetriesPerRequest: null } });
export const producer = logged(new FlowProducer({ connection }));

/**
 * @param {{ id?: string }[]} jobs
 * @returns {string[]}
 */
export function ids(jobs) {
  return jobs.map(({ id }) => id);
}

/**
 * Asserts the properties that `expected` has, and ignores the others.
 * @param {object} actual
 * @param {object} expected
 */
export function assertFields(actual, expected) {
  assert.deepEqual(Object.fromEntries(Object.keys(expected).map((key) => [key, actual[key]])), expected);
}

/** The queue of one scenario, and everything that the scenario opens. No name has a hash tag. */
export class Fixture {
  #opened = new AsyncDisposableStack();
  /** @type {Worker | undefined} */
  #manualWorker;

  /** @param {string} name */
  constructor(name) {
    this.name = name;
    this.queue = this.openQueue(name);
  }

  /**
   * Has `close` close a client of BullMQ.
   * @template {import("node:events").EventEmitter & { close(): Promise<void> }} T
   * @param {T} client
   * @returns {T}
   */
  own(client) {
    return this.#opened.adopt(logged(client), () => client.close());
  }

  /**
   * Opens a queue, which `close` obliterates.
   * @param {string} name
   * @param {object} options
   * @returns {Queue}
   */
  openQueue(name, options = {}) {
    const queue = this.own(new Queue(name, { connection, ...options }));
    this.#opened.defer(() => queue.obliterate({ force: true }));
    return queue;
  }

  /**
   * @param {import("bullmq").Processor | null} processor
   * @param {object} options
   * @param {Queue} queue
   * @returns {Worker}
   */
  openWorker(processor, options = {}, queue = this.queue) {
    return this.own(new Worker(queue.name, processor, { connection, lockDuration: DAY_MS, skipStalledCheck: true, ...options }));
  }

  /** @returns {QueueEvents} a listener that also gets the earlier events */
  openEvents() {
    return this.own(new QueueEvents(this.name, { connection, lastEventId: "0-0" }));
  }

  /**
   * @param {string} id
   * @param {import("bullmq").JobsOptions} options
   * @returns {Promise<Job>}
   */
  add(id, options = {}) {
    return this.queue.add(id, {}, { jobId: id, ...options });
  }

  /**
   * Activates the next job, and asserts its id.
   * @param {string | undefined} id undefined if no job may be ready
   * @returns {Promise<Job>}
   */
  async take(id) {
    this.#manualWorker ??= this.openWorker(null);
    const job = await this.#manualWorker.getNextJob(TOKEN, { block: false });
    assert.equal(job?.id, id);
    return job;
  }

  /**
   * Completes the next jobs, which must have these ids. The result of each job is its id in capitals.
   * @param {...string} order
   * @returns {Promise<void>}
   */
  async complete(...order) {
    for (const id of order) await (await this.take(id)).moveToCompleted(id.toUpperCase(), TOKEN, false);
  }

  /**
   * Fails one attempt of the next jobs, which must have these ids.
   * @param {...string} order
   * @returns {Promise<void>}
   */
  async fail(...order) {
    for (const id of order) await (await this.take(id)).moveToFailed(new Error(`${id} broke`), TOKEN, false);
  }

  /**
   * @param {Record<string, number>} expected the number of jobs in each state that has any
   * @returns {Promise<void>}
   */
  async assertCounts(expected) {
    const counts = Object.entries(await this.queue.getJobCounts());
    assert.deepEqual(Object.fromEntries(counts.filter(([, count]) => count > 0)), expected);
  }

  /**
   * @param {string} id
   * @param {string} state
   * @param {Queue} queue
   * @returns {Promise<Job>}
   */
  async awaitState(id, state, queue = this.queue) {
    await until(`job ${id} of ${queue.name} is ${state}`, async () => (await queue.getJobState(id)) === state);
    return queue.getJob(id);
  }

  /** @returns {Promise<void>} */
  close() {
    return this.#opened.disposeAsync();
  }
}
