// Refuses an option that restricts or delays a write, if the call would drop it.

import { checkArgument } from "./error.js";

const RESTRICTIONS =
  `allow deliver_at deliverAt dry_run dryRun era follows if if_match ifMatch members members_only
  membersOnly private quota retention supersedes`.split(/\s+/);

/**
 * @param {any} options
 * @param {Record<string, unknown>} applied The values that apply to the call. `options` may repeat them.
 */
export function checkRestrictions(options, applied = {}) {
  for (const name of [...RESTRICTIONS, ...Object.keys(applied)]) {
    const value = options?.[name] ?? false;
    checkArgument(value === false || value === applied[name], `This call does not support "${name}".`);
  }
}
