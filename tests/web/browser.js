import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { chromium } from "playwright-core";
import { eventually, TEST_TIMEOUT_MS, serve, setting } from "../../clients/js/test/servers.js";

export const ROOT = fileURLToPath(new URL("../..", import.meta.url));

/** Returns a function that opens a page. Its `faults` collects uncaught errors and CSP violations. */
export async function browse(t) {
  const browser = await chromium.launch({ executablePath: setting("DAYFLY_TEST_CHROMIUM"), args: ["--disable-gpu"] });
  t.after(() => browser.close());
  async function open(url, options) {
    const page = await browser.newPage(options);
    page.setDefaultTimeout(TEST_TIMEOUT_MS);
    page.on("pageerror", (error) => open.faults.push(error.stack));
    page.on("console", (line) => /Security Policy|Trusted/.test(line.text()) && open.faults.push(line.text()));
    await page.goto(url);
    return page;
  }
  open.faults = [];
  return open;
}

/** Waits until the texts of the visible matches, joined by "|", are as expected. */
export function shows(page, selector, expected) {
  const check = expected instanceof RegExp ? assert.match : assert.equal;
  return eventually(async () =>
    check((await page.locator(`${selector}:visible`).allTextContents()).join("|"), expected),
  );
}

/** Downloads a backup in the web console, and returns the file's path. */
export async function download(page) {
  const [file] = await Promise.all([page.waitForEvent("download"), page.click("#download")]);
  return file.path();
}

/** Restores a backup in the web console, and confirms that if the console asks. */
export async function restore(page, file) {
  page.removeAllListeners("dialog").on("dialog", (dialog) => dialog.accept());
  const [chooser] = await Promise.all([page.waitForEvent("filechooser"), page.click("#restore")]);
  await chooser.setFiles(file);
}

export function serveDirectory(t, directory) {
  return serve(t, async (request, response) => {
    const path = new URL(request.url, "http://localhost").pathname.replace(/\/$/, "/index.html");
    const body = await readFile(join(directory, path)).catch(() => undefined);
    response.writeHead(body ? 200 : 404, { "content-type": path.endsWith(".js") ? "text/javascript" : "text/html" });
    response.end(body ?? "not found");
  });
}
