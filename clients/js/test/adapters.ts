// The adapters fit the types of their frameworks.

import { OpenFeature } from "@openfeature/server-sdk";
import { Dayfly } from "dayfly";
import { KeyvDayfly } from "dayfly/keyv";
import { DayflyProvider } from "dayfly/openfeature";
import { useWatch } from "dayfly/react";
import { makeKey, makeToken } from "dayfly/tokens";
import Keyv from "keyv";
import type { KeyvStoreAdapter } from "keyv5";

export function install(db: Dayfly): KeyvStoreAdapter {
  OpenFeature.setProvider(new DayflyProvider(db, { fresh: "best-effort" }));
  return new KeyvDayfly(db);
}

export function cacheInKeyv6(db: Dayfly): Keyv[] {
  return [new Keyv(new KeyvDayfly(db), { namespace: "users" }), new Keyv({ store: new KeyvDayfly(db) })];
}

export function useNames(db: Dayfly): string[] {
  // @ts-expect-error Without an initial value, the value may be undefined.
  useWatch(db.orset<string>("online")).value.join();
  return useWatch(db.orset<string>("online"), { initialValue: [] }).value;
}

export function useBoard(db: Dayfly): number {
  const scores = db.map("scores");
  const handmade = async function* () {
    yield 1;
  };
  // @ts-expect-error The hook cannot tell whether two generators of the application watch the same.
  useWatch({ watch: handmade });
  const top = useWatch({ watch: (options) => scores.watchTop(10, options) }, { initialValue: [] }).value;
  return top.length + useWatch(scores.watchSize(), { initialValue: 0 }).value;
}

export const token: Promise<string> = makeToken(makeKey(), { may: ["watch"], types: ["view"] }, { expiresIn: 60 });

declare module "dayfly" {
  interface TypeOptions {
    count: number;
  }
}

export async function countersHaveTheChosenType(db: Dayfly): Promise<string> {
  // @ts-expect-error: a number is not a string.
  return db.gcounter("n").get();
}
