import { makeToken } from "dayfly/tokens";

// This room is open to everyone. A real application checks the user's login here.
export async function POST() {
  const grants = [
    { may: ["read", "watch", "write"], key: "online", types: ["orset"], quota: 100_000 },
    { may: ["read", "watch"], prefix: "flags/" },
  ];
  return new Response(await makeToken(process.env.DAYFLY_TOKEN_KEYS, grants, { expiresIn: 600 }));
}
