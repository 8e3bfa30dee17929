// Operates the web console as a user does, and makes its connection fail.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { eventually, freePort, up } from "../../clients/js/test/servers.js";
import { shows } from "./browser.js";

const WRITES = /\/v1\/(batch|group\/writes|data\/)/;

export const press = (scope, name) => scope.getByRole("button", { name, exact: true }).click();
export const cell = (page, name) => page.getByLabel(`Value of ${name}`, { exact: true });
export const hasText = (input, text) => eventually(async () => assert.equal(await input.inputValue(), text));

export async function enter(input, text) {
  await input.fill(text);
  await input.press("Enter");
}

export const logIn = (page, token) => enter(page.locator("#token"), token);

export async function openKey(page, type, key) {
  await page.fill("#key", key);
  await page.selectOption("#type", type);
  await page.waitForSelector("#value");
}

/** Accepts or dismisses the next dialog, and resolves to its text. */
export function nextDialog(page, isAccepted) {
  return new Promise((resolve) =>
    page.once("dialog", (dialog) =>
      (isAccepted ? dialog.accept() : dialog.dismiss()).then(() => resolve(dialog.message())),
    ),
  );
}

export async function setRegister(page, json) {
  // A save that fails reopens the field, at any time.
  await page.locator(".register button[type=button]").evaluate((edit) => edit.hidden || edit.click());
  await page.getByLabel("Value, as JSON").fill(json);
  await press(page, "Save");
}

export async function addItem(page, { field, type, json, ttl }) {
  if (field !== undefined) await page.getByLabel("New field", { exact: true }).fill(field);
  if (type) await page.getByLabel("Type of the new field").selectOption(type);
  if (ttl) await page.getByLabel("TTL of the new item").fill(ttl);
  await enter(page.getByLabel("New value"), json);
}

export const setTtl = (page, seconds) => enter(page.getByLabel("TTL of the key"), seconds);

/** Waits until no change is pending. */
export const settled = (page) =>
  eventually(async () => assert.equal(await page.locator("#changes [data-state=pending]").count(), 0));

/**
 * Returns a switch. While it is on, the server applies the page's writes, but their responses are
 * lost.
 */
export async function responseLoss(page) {
  const loss = { isOn: false, count: 0 };
  await page.route(WRITES, async (route) => {
    if (!loss.isOn || route.request().method() !== "POST") return route.continue();
    await route.fetch().then(
      () => loss.count++,
      () => "the server is down",
    );
    await route.abort();
  });
  return loss;
}

/** Starts a server with default settings, which `start` brings back after `kill`. */
export async function restartable(t) {
  const directory = mkdtempSync(`${tmpdir()}/dayfly-console-`);
  const flags = ["--data", directory, "--listen", `127.0.0.1:${await freePort()}`];
  let server = await up(t, ...flags);
  t.after(async () => {
    await server.kill();
    rmSync(directory, { recursive: true });
  });
  return { url: server.url, kill: () => server.kill(), start: async () => void (server = await up(t, ...flags)) };
}

/** Makes one edit of each kind. The page may be that of any host. */
export async function checkBasicEdits(page) {
  await openKey(page, "pncounter", "basic/count");
  await enter(page.getByLabel("Amount"), "5");
  await shows(page, "#value", "5");
  await setTtl(page, "3600");
  await shows(page, "#expiry", /^Expires in/);
  await press(page, "Remove TTL");
  await shows(page, "#expiry", "");
  await shows(page, "#value", "5");

  await openKey(page, "lwwregister", "basic/text");
  await setRegister(page, '"hello"');
  await shows(page, "#value", '"hello"');
  await Promise.all([nextDialog(page, true), press(page, "Delete key")]);
  await shows(page, "#value", "This key does not exist.");

  await openKey(page, "map", "basic/map");
  await addItem(page, { field: "pears", type: "pncounter", json: "2" });
  await enter(cell(page, "pears"), "7");
  await shows(page, "#items .status", "Saved.");
  await shows(page, "#value", '{"pears":{"pncounter":7}}');
}
