// Handles for views and triggers. Like key handles, they cache no data.

import { bindMethods } from "../base/bind.js";
import { checkOptions } from "../base/error.js";
import { isObject, stringify } from "../base/json.js";
import { isDataPath } from "../calls/fresh.js";
import { CALL_OPTIONS, READ_OPTIONS, segment, WRITE_OPTIONS } from "../calls/transport.js";
import { sendRead, watch } from "../watches/watch.js";
import { toWire } from "./handles.js";

/**
 * @typedef {import("../calls/policy.js").Options} Options
 * @typedef {import("../calls/transport.js").Transport} Transport
 */

const DEFINE_OPTIONS = WRITE_OPTIONS.filter((name) => name !== "observed");

class Defined {
  #transport;
  #path;

  constructor(/** @type {Transport} */ transport, /** @type {string} */ list, /** @type {string} */ name) {
    this.name = name;
    bindMethods(this);
    this.#transport = transport;
    this.#path = `/v1/${list}/${segment(name)}`;
  }

  async define(/** @type {Record<string, unknown>} */ definition, /** @type {Options} */ options = {}) {
    checkOptions(options, DEFINE_OPTIONS);
    if (!isObject(definition)) throw new TypeError("a definition must be an object");
    await this.#transport.send({ method: "PUT", path: this.#path, body: definition, write: true }, options);
  }

  async delete(/** @type {Options} */ options = {}) {
    checkOptions(options, DEFINE_OPTIONS);
    await this.#transport.send({ method: "DELETE", path: this.#path, write: true }, options);
  }

  async _ask(/** @type {string | undefined} */ until, /** @type {Options} */ options = {}) {
    checkOptions(options, !until && isDataPath(this.#path) ? READ_OPTIONS : CALL_OPTIONS);
    return (await sendRead(this.#transport, this.#path, { until }, options)).json;
  }

  _watch(/** @type {Options | undefined} */ options) {
    return watch(this.#transport, this.#path, ({ value }) => value, options);
  }
}

export class View extends Defined {
  async get(/** @type {Options | undefined} */ options) {
    return (await this.read(options)).value;
  }

  async read(/** @type {Options | undefined} */ options) {
    const { value, filling = false } = await this._ask(undefined, options);
    return { value, filling };
  }

  async until(/** @type {unknown} */ goal, /** @type {Options | undefined} */ options) {
    return (await this._ask(stringify(goal), options)).value;
  }

  watch(/** @type {Options | undefined} */ options) {
    return this._watch(options);
  }
}

export class Trigger extends Defined {
  async define(/** @type {Record<string, unknown>} */ definition, /** @type {Options | undefined} */ options) {
    const write = definition?.write;
    await super.define(Array.isArray(write) ? { ...definition, write: write.map(toWire) } : definition, options);
  }

  get(/** @type {Options | undefined} */ options) {
    return this._ask(undefined, options);
  }
}
