import { Dayfly } from "dayfly";
import { makeToken } from "dayfly/tokens";
import { connection } from "next/server";
import { Room } from "./room.js";

const { DAYFLY_URL = "http://127.0.0.1:8080", DAYFLY_TOKEN_KEYS } = process.env;
const db = new Dayfly(DAYFLY_URL, { token: () => makeToken(DAYFLY_TOKEN_KEYS, { may: ["read"] }), deadlineMs: 2000 });

export default async function Page({ searchParams }) {
  await connection();
  const { name = "guest" } = await searchParams;
  // The first paint has these values. If the database is down, the watches supply them later.
  const [online, isParty] = await Promise.all([db.orset("online").get(), db.lwwregister("flags/party").get()]).catch(
    () => [[], false],
  );
  return <Room url={DAYFLY_URL} name={String(name)} initial={{ online, isParty }} />;
}
