import { connect, connectShared, Dayfly, DayflyError, type Flag } from "dayfly-embedded";
import { rateLimitStore } from "dayfly-embedded/express";
import { KeyvDayfly } from "dayfly-embedded/keyv";

export async function main(broker: string | undefined): Promise<DayflyError | undefined> {
  const db: Dayfly = await connect({ broker, storeMib: 8, deadlineMs: 1000 });
  const flag: Flag = db.ewflag(await db.listen(0));
  if (await flag.get()) rateLimitStore(new Dayfly());
  await new KeyvDayfly(await connectShared({ fresh: "best-effort" })).set("k", await flag.get({ fresh: true }));
  // @ts-expect-error A misspelled setting.
  await connect({ brokr: broker });
  await db.close();
  return db.closed;
}
