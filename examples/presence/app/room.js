"use client";

import { Dayfly } from "dayfly";
import { useWatch } from "dayfly/react";
import { useEffect, useState } from "react";

async function fetchToken() {
  const response = await fetch("/token", { method: "POST" });
  if (!response.ok) throw new Error(`/token returned ${response.status}`);
  return response.text();
}

/** @param {{url: string, name: string, initial: {online: string[], isParty: boolean}}} props */
export function Room({ url, name, initial }) {
  const [db] = useState(() => new Dayfly(url, { fetchToken }));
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
