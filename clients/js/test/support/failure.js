// The evidence of a failed browser test: a screenshot and the text of each open page, and the nodes' logs.

import { mkdirSync, mkdtempSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";

/** A page that hangs must not delay the report of the failure for long. */
const CAPTURE_MS = 20_000;
/** CI keeps only its output, so the end of each text is printed too. */
const PRINTED_CHARS_MAX = 1_500;

/** The logs of this process's clusters. Each function returns a text, and its key names the file. */
export const logs = new Map();

/** Saves the evidence in a new folder below $ACCORD_TEST_LOGS or the temporary folder, and returns that. */
export async function keepFailure(browser) {
  const parent = process.env.ACCORD_TEST_LOGS ?? tmpdir();
  mkdirSync(parent, { recursive: true });
  const folder = mkdtempSync(join(parent, `failed-${basename(process.argv[1], ".test.js")}-`));
  const texts = [...logs].map(([name, read]) => [`${name}.log`, read()]);
  const pages = browser?.contexts().flatMap((context) => context.pages()) ?? [];
  for (const [index, page] of pages.entries()) {
    const name = `page-${index + 1}`;
    const timeout = CAPTURE_MS;
    await page.screenshot({ path: join(folder, `${name}.png`), timeout }).catch(console.error);
    texts.push([`${name}.txt`, `${await page.innerText("body", { timeout }).catch(String)}\n${page.url()}`]);
  }
  for (const [name, text] of texts) {
    writeFileSync(join(folder, name), text);
    console.error(`--- ${name}\n${text.slice(-PRINTED_CHARS_MAX)}`);
  }
  console.error(`The screenshots and logs of this failure are in ${folder}`);
  return folder;
}
