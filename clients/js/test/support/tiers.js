// Splits one test file between the tiers that ../../check describes.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test as register } from "node:test";

// The first tier never loads such a file, so its other tests would run in no tier.
assert(!readFileSync(process.argv[1], "utf8").includes("createWorld"), "Use node:test with createWorld.");

const inTier = (tier) => ((process.env.ACCORD_TIER || tier) === tier ? register : () => {});

export const it = inTier("first");
export const test = it;
/** Declares a test that takes seconds or needs a browser. */
export const slow = inTier("rest");
