// Handles for views and triggers. Like key handles, they cache no data.

import { bindMethods } from "./bind.js";
import { checkOptions } from "./error.js";
import { isDataPath } from "./fresh.js";
import { isObject, toWire } from "./handles.js";
import { stringify } from "./json.js";
import { CALL_OPTIONS, query, READ_OPTIONS, segment, WRITE_OPTIONS } from "./transport.js";
import { sendRead, watch, WATCH_OPTIONS } from "./watch.js";

const DEFINE_OPTIONS = WRITE_OPTIONS.filter((name) => name !== "observed");

class Defined {
  #transport;
  #path;

  constructor(transport, list, name) {
    this.name = name;
    bindMethods(this);
    this.#transport = transport;
    this.#path = `/v1/${list}/${segment(name)}`;
  }

  async define(definition, options = {}) {
    checkOptions(options, DEFINE_OPTIONS);
    if (!isObject(definition)) throw new TypeError("a definition must be an object");
    await this.#transport.send({ method: "PUT", path: this.#path, body: definition, write: true }, options);
  }

  async delete(options = {}) {
    checkOptions(options, DEFINE_OPTIONS);
    await this.#transport.send({ method: "DELETE", path: this.#path, write: true }, options);
  }

  async _ask(until, options = {}) {
    checkOptions(options, !until && isDataPath(this.#path) ? READ_OPTIONS : CALL_OPTIONS);
    return (await sendRead(this.#transport, { path: this.#path + query({ until }), until }, options)).json;
  }

  _watch(pick, options = {}) {
    checkOptions(options, WATCH_OPTIONS);
    return watch(this.#transport, this.#path, options, pick);
  }
}

export class View extends Defined {
  async get(options) {
    return (await this.read(options)).value;
  }

  async read(options) {
    const { value, filling = false } = await this._ask(undefined, options);
    return { value, filling };
  }

  async until(goal, options) {
    return (await this._ask(stringify(goal), options)).value;
  }

  watch(options) {
    return this._watch(({ value }) => value, options);
  }
}

export class Trigger extends Defined {
  async define(definition, options) {
    const write = definition?.write;
    await super.define(Array.isArray(write) ? { ...definition, write: write.map(toWire) } : definition, options);
  }

  get(options) {
    return this._ask(undefined, options);
  }
}
