// The machine's own Chromium, driven by Playwright.

import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";

/** The script of axe-core, for tests outside this folder. */
export const AXE_PATH = join(import.meta.dirname, "../../node_modules/axe-core/axe.min.js");

/** The full browser builds a window for each profile, which takes ten times the CPU time of the headless shell. */
const PROGRAMS = ["chromium-headless-shell", "chromium", "chromium-browser", "google-chrome"];

export async function launchBrowser() {
  const folders = process.env.PATH.split(delimiter);
  const candidates = PROGRAMS.flatMap((name) => folders.map((folder) => join(folder, name)));
  const executablePath = process.env.CHROMIUM ?? candidates.find(existsSync);
  if (!executablePath)
    throw new Error("No Chromium: run scripts/test-tools.sh, or set CHROMIUM to its path.");
  // The first tier imports this module without having Playwright.
  const { chromium } = await import("playwright-core");
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
}
