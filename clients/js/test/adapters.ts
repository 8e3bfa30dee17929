// The adapters fit the types of their frameworks.

import { OpenFeature } from "@openfeature/server-sdk";
import { Dayfly } from "dayfly";
import { KeyvDayfly } from "dayfly/keyv";
import { DayflyProvider } from "dayfly/openfeature";
import type { KeyvStoreAdapter } from "keyv";

export function install(db: Dayfly): KeyvStoreAdapter {
  OpenFeature.setProvider(new DayflyProvider(db, { fresh: "best-effort" }));
  return new KeyvDayfly(db);
}

declare module "dayfly" {
  interface TypeOptions {
    count: number;
  }
}

export async function countersHaveTheChosenType(db: Dayfly): Promise<string> {
  // @ts-expect-error: a number is not a string.
  return db.gcounter("n").get();
}
