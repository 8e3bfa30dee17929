// Makes a response that has been ended, but not sent yet, behave like one that has been sent.

const HEADER_METHODS = ["appendHeader", "removeHeader", "setHeader", "setHeaders", "writeHead"];

/**
 * Keeps later code from changing a response, as Node does after `end`. Returns the function that
 * undoes this.
 * @param {any} response
 */
export function hold(response) {
  const { statusCode, statusMessage, socket } = response;
  const restoreResponse = override(response, {
    ...Object.fromEntries(HEADER_METHODS.map((name) => [name, rejectHeader])),
    headersSent: true,
    writableEnded: true,
    end: () => response,
    write: () => false,
    flushHeaders() {},
  });
  // Express closes the connection if a route throws after it has responded. That must come last.
  let shouldClose = false;
  const restoreSocket = socket && override(socket, { destroy: () => ((shouldClose = true), socket) });
  return () => {
    restoreResponse();
    restoreSocket?.();
    Object.assign(response, { statusCode, statusMessage });
    if (shouldClose) response.once("finish", () => socket?.destroy());
  };
}

function rejectHeader() {
  throw Object.assign(new Error("Cannot set headers after they are sent to the client"), {
    code: "ERR_HTTP_HEADERS_SENT",
  });
}

/** Sets own properties, and returns the function that restores the former ones. */
function override(/** @type {object} */ target, /** @type {Record<string, unknown>} */ values) {
  const former = Object.keys(values).map((name) => ({ name, own: Object.getOwnPropertyDescriptor(target, name) }));
  for (const [name, value] of Object.entries(values)) {
    Object.defineProperty(target, name, { value, configurable: true, writable: true });
  }
  return () => {
    for (const { name, own } of former) {
      if (own) Object.defineProperty(target, name, own);
      else Reflect.deleteProperty(target, name);
    }
  };
}
