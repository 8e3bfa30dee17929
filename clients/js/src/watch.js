import { EventParser } from "./events.js";
import { sleep, within } from "./time.js";
import { CALL_OPTIONS } from "./transport.js";

export const WATCH_OPTIONS = [...CALL_OPTIONS, "silenceMs"];

/**
 * Replicas send a keep-alive every 15 seconds, so a longer silence means that the replica is frozen
 * or unreachable.
 */
const SILENCE_MS = 20_000;
const RECONNECT_MS = 250;

/** Yields `pick(body)` for the current value and each change, failing over between replicas. */
export async function* watch(transport, path, options, pick) {
  const { signal, silenceMs = SILENCE_MS } = options;
  const headers = { accept: "text/event-stream", "last-event-id": "" };
  try {
    for (;;) {
      const { stream, index } = await transport.send({ path, headers, stream: true }, options);
      for await (const { id, data } of events(stream, silenceMs, signal, () => transport.leave(index))) {
        if (signal?.aborted) return;
        if (id !== "" && id === headers["last-event-id"]) continue;
        headers["last-event-id"] = id;
        yield pick(transport.parse(data));
      }
      await sleep(RECONNECT_MS, signal);
    }
  } catch (error) {
    if (!signal?.aborted) throw error;
  }
}

async function* events(stream, silenceMs, signal, onBroken) {
  const reader = stream.getReader();
  const parser = new EventParser();
  // Close the connection on abort even if the caller never resumes the generator.
  const close = () => void reader.cancel().catch(() => {});
  signal?.addEventListener("abort", close);
  try {
    for (;;) {
      const { done, value } = await within(silenceMs, signal, reader.read());
      if (done) return;
      yield* parser.push(value);
    }
  } catch {
    if (!signal?.aborted) onBroken();
  } finally {
    signal?.removeEventListener("abort", close);
    close();
  }
}
