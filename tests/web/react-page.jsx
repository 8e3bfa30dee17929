// The page of react.test.js. It shows the counter that its state names, or parts of a map.

import { StrictMode, useState } from "react";
import { createRoot } from "react-dom/client";
import { Dayfly } from "../../clients/js/src/index.js";
import { useWatch } from "../../clients/js/src/react.js";

const query = new URLSearchParams(location.search);
window.token = query.get("token") ?? undefined;
window.db = new Dayfly(query.get("url"), { token: () => window.token });

function Counter() {
  const [key, setKey] = useState("n");
  const { value, connection, error } = useWatch(window.db.gcounter(key), { initialValue: -1 });
  window.setKey = setKey;
  return <p>{[key, value, connection, error?.code].filter((part) => part !== undefined).join(" ")}</p>;
}

function Scores() {
  const scores = window.db.map("scores");
  const top = useWatch(scores.watchTop(1), { initialValue: [] }).value;
  const size = useWatch({ watch: (options) => scores.watchSize(options) }).value;
  const listing = useWatch(window.db.watch({ prefix: "sc" })).value;
  return <p>{`${top.map(({ field }) => field)} of ${size} in ${listing?.values.length} key`}</p>;
}

window.root = createRoot(document.querySelector("main"));
window.root.render(<StrictMode>{query.has("scores") ? <Scores /> : <Counter />}</StrictMode>);
