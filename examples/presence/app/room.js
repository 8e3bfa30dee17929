"use client";

import { Dayfly } from "dayfly";
import { useWatch } from "dayfly/react";
import { useEffect, useState } from "react";

/** A token lasts ten minutes, and is replaced after five. */
const RENEW_MS = 300_000;
let cached = { token: "", renewAt: 0 };

async function token() {
  if (Date.now() >= cached.renewAt) {
    const response = await fetch("/token", { method: "POST" });
    if (!response.ok) throw new Error(`/token returned ${response.status}`);
    cached = { token: await response.text(), renewAt: Date.now() + RENEW_MS };
  }
  return cached.token;
}

/** @param {{url: string, name: string, initial: {online: string[], isParty: boolean}}} props */
export function Room({ url, name, initial }) {
  const [db] = useState(() => new Dayfly(url, { token }));
  const online = useWatch(db.orset("online"), { initialValue: initial.online });
  const party = useWatch(db.lwwregister("flags/party"), { initialValue: initial.isParty });

  // A name expires unless its page renews it.
  useEffect(() => {
    const renew = () => db.orset("online").add([name], { expiresIn: 10, deadlineMs: 3000 }).catch(console.warn);
    renew();
    const timer = setInterval(renew, 3000);
    return () => clearInterval(timer);
  }, [db, name]);

  return (
    <main>
      <h1>{party.value === true ? "Who is at the party" : "Who is here"}</h1>
      <ul aria-live="polite">
        {online.value.map((other) => (
          <li key={other}>{String(other)}</li>
        ))}
      </ul>
      <p role="status" title={online.error?.message}>
        {online.connection}
      </p>
    </main>
  );
}
