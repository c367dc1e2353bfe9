// The machine's own Chromium, driven by Playwright.

import { existsSync } from "node:fs";
import { createRequire } from "node:module";
import { delimiter, join } from "node:path";
import { chromium } from "playwright-core";

/** The script of axe-core, for tests outside this folder. */
export const AXE_PATH = createRequire(import.meta.url).resolve("axe-core/axe.min.js");

/** The full browser builds a window for each profile, which takes ten times the CPU time of the headless shell. */
const PROGRAMS = ["chromium-headless-shell", "chromium", "chromium-browser", "google-chrome"];

export function launchBrowser() {
  const folders = process.env.PATH.split(delimiter);
  const candidates = PROGRAMS.flatMap((name) => folders.map((folder) => join(folder, name)));
  const executablePath = process.env.CHROMIUM ?? candidates.find(existsSync);
  if (!executablePath)
    throw new Error("No Chromium: run scripts/test-tools.sh, or set CHROMIUM to its path.");
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
}
