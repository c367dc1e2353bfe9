// Reads, writes and compacts the records of one document.
//
// Invariants:
// - A record is deleted only in or after the transaction that commits a record with all of its content.
// - The records stay below half of a channel's state, so there is always room for their checkpoint.

import * as Y from "yjs";
import { AccordError } from "../accord.js";
import { Lock } from "./lock.js";
import {
  decodeRecord,
  encodeRecord,
  listOrphans,
  listRecords,
  PART_BYTES,
  storedBytes,
  totalBytes,
  withDocument,
} from "./records.js";

/** @import { LockedWrite } from "./lock.js" */
/** @import { StoredRecord } from "./records.js" */

const MIB = 1024 * 1024;
/** The largest checkpoint, before base64. */
const DOCUMENT_BYTES_MAX = 2.5 * MIB;
/** More stored bytes or records need a checkpoint first. A channel's state holds 8 MiB and 10,000 keys. */
const STORED_BYTES_MAX = 3.75 * MIB;
const RECORDS_MAX = 1_000;
/** So many small records are merged. Large ones wait for a checkpoint, so that typing does not resend them. */
const SMALL_RECORDS_MAX = 64;
const SMALL_RECORD_BYTES = 32 * 1024;
/** A transaction has 128 keys, including a head and the lock. */
const DELETES_MAX = 126;

export class Store {
  #link;
  #lock;
  #gc;
  /** @type {Map<string, boolean>} Whether each record that was read is a valid update, by key. */
  #read = new Map();

  /**
   * @param {import("./link.js").Link} link
   * @param {{leaseMs: number, gc: boolean}} options
   */
  constructor(link, { leaseMs, gc }) {
    this.#link = link;
    this.#lock = new Lock(link, leaseMs);
    this.#gc = gc;
  }

  /** Returns the updates that have arrived since the last call, and the keys of new records that are invalid. */
  readNew() {
    this.#lock.observe();
    const known = this.#read;
    const [updates, invalid] = /** @type {[Uint8Array[], string[]]} */ ([[], []]);
    this.#read = new Map();
    for (const record of listRecords(this.#link.channel.values)) {
      let isValid = known.get(record.key);
      if (isValid === undefined) {
        const update = parse(record);
        isValid = Boolean(update);
        if (update) updates.push(update);
        else invalid.push(record.key);
      }
      this.#read.set(record.key, isValid);
    }
    return { updates, invalid };
  }

  /**
   * Returns an update with the changes in `content` that no record has, if there are any.
   * @param {Uint8Array} content A whole document.
   */
  findUnsaved(content) {
    return withDocument(this.#records.map(decodeRecord), this.#gc, (stored) => {
      const update = Y.diffUpdate(content, Y.encodeStateVector(stored));
      // The update always lists every deletion, so its size does not tell whether anything is new.
      let isNew = false;
      stored.on("update", () => {
        isNew = true;
      });
      Y.applyUpdate(stored, update);
      return isNew ? update : undefined;
    });
  }

  /**
   * Stores an update. The caller has taken the link's turn.
   * @param {Uint8Array} update
   */
  async save(update) {
    if (storedBytes(update) <= PART_BYTES && this.#hasRoom(update, this.#lock.growth)) {
      try {
        await this.#link.channel.transact({ set: encodeRecord(update).head });
        return;
      } catch (error) {
        if (!isStateFull(error)) throw error;
      }
    } else if (this.#hasRoom(update, 0)) {
      const isSaved = await this.#append(update);
      if (isSaved) return;
    }
    // A document that is too large fails here, without a transaction.
    this.#checkpointWith(update);
    await this.#exclusively((write) => this.#replace(write, this.#records, this.#checkpointWith(update)));
  }

  /** Whether `compact` has work to do, and need not wait for the lock. */
  get shouldCompact() {
    return this.#lock.isAbandoned || (this.#lock.isAvailable && this.#small.length >= SMALL_RECORDS_MAX);
  }

  /** Replaces all records if their checkpoint is cheap or frees much space, and otherwise only the small ones. */
  compact() {
    return this.#exclusively(async (write) => {
      const [records, small] = [this.#records, this.#small];
      if (small.length < SMALL_RECORDS_MAX) return;
      const checkpoint = this.#checkpoint(records.map(decodeRecord));
      if (storedBytes(checkpoint) <= Math.max(PART_BYTES, totalBytes(records) / 2))
        await this.#replace(write, records, checkpoint);
      else await this.#replace(write, small, Y.mergeUpdates(small.map(decodeRecord)));
    });
  }

  /** The valid records. An invalid one is never deleted, because a later version may understand it. */
  get #records() {
    return listRecords(this.#link.channel.values).filter(
      (record) => this.#read.get(record.key) ?? parse(record),
    );
  }

  get #small() {
    return this.#records.filter(({ bytes }) => bytes < SMALL_RECORD_BYTES);
  }

  /**
   * @param {Uint8Array} update
   * @param {number} reservedBytes
   */
  #hasRoom(update, reservedBytes) {
    const records = this.#records;
    const bytes = totalBytes(records) + reservedBytes + storedBytes(update);
    return records.length < RECORDS_MAX && bytes <= STORED_BYTES_MAX;
  }

  /**
   * Adds a record under the lock. Returns false if there is no longer room for it.
   * @param {Uint8Array} update
   */
  async #append(update) {
    let isSaved = false;
    await this.#exclusively(async (write) => {
      if (!this.#hasRoom(update, 0)) return;
      await this.#replace(write, [], update);
      isSaved = true;
    }).catch((error) => {
      if (!isStateFull(error)) throw error;
    });
    return isSaved;
  }

  /** @param {Uint8Array[]} updates */
  #checkpoint(updates) {
    // The application's document is unsuitable: its undo history keeps deleted content.
    return withDocument(updates, this.#gc, (doc) => Y.encodeStateAsUpdate(doc));
  }

  /** @param {Uint8Array} update */
  #checkpointWith(update) {
    const checkpoint = this.#checkpoint([...this.#records.map(decodeRecord), update]);
    if (checkpoint.length <= DOCUMENT_BYTES_MAX) return checkpoint;
    const size = (Math.ceil((10 * checkpoint.length) / MIB) / 10).toFixed(1);
    throw new AccordError(
      `The document has ${size} MiB, and the limit is ${DOCUMENT_BYTES_MAX / MIB} MiB. Delete some of it to save it.`,
      413,
      "/problems/document-too-large",
    );
  }

  /**
   * Holds the lock. Deletes the parts that an earlier holder left, and afterwards those that `action` leaves.
   * @param {(write: LockedWrite) => Promise<void>} action
   */
  #exclusively(action) {
    return this.#lock.hold(async (write) => {
      const sweep = () => deleteAll(write, listOrphans(this.#link.channel.values));
      await sweep();
      await action(write).finally(sweep);
    });
  }

  /**
   * Uploads a record, and deletes the heads of the records that it includes.
   * @param {LockedWrite} write
   * @param {StoredRecord[]} included
   * @param {Uint8Array} update
   */
  async #replace(write, included, update) {
    const { head, parts } = encodeRecord(update);
    const growth = Math.max(0, storedBytes(update) - totalBytes(included));
    for (const set of parts) await write({ set }, growth);
    // The largest go with the commit, so a client that dies right after it leaves few redundant bytes.
    const keys = [...included].sort((a, b) => b.bytes - a.bytes).map(({ key }) => key);
    await write({ set: head, delete: keys.slice(0, DELETES_MAX) });
    await deleteAll(write, keys.slice(DELETES_MAX));
  }
}

/**
 * @param {LockedWrite} write
 * @param {string[]} keys
 */
async function deleteAll(write, keys) {
  for (let start = 0; start < keys.length; start += DELETES_MAX)
    await write({ delete: keys.slice(start, start + DELETES_MAX) });
}

/**
 * Returns the record's update, or undefined if it is malformed.
 * @param {StoredRecord} record
 */
function parse(record) {
  try {
    const update = decodeRecord(record);
    Y.decodeUpdate(update);
    return update;
  } catch {
    return undefined;
  }
}

/** @param {unknown} error */
function isStateFull(error) {
  return error instanceof AccordError && error.problem === "/problems/state-full";
}
