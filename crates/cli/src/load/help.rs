//! The text that `dayfly load --help` prints after the options.

pub const LOAD: &str = "\
File format:
  Each line is a JSON object with a type, a key and one operation, and is at most 1 MiB long:
    {\"type\":\"gcounter\",\"key\":\"visits\",\"increment\":3}
    {\"type\":\"orset\",\"key\":\"tags\",\"add\":[\"red\",\"green\"]}
    {\"type\":\"lwwregister\",\"key\":\"greeting\",\"set\":\"good day\"}
    {\"type\":\"map\",\"key\":\"user:7\",\"update\":{\"visits\":{\"type\":\"gcounter\",\"increment\":1}}}
    {\"type\":\"orset\",\"key\":\"tags\",\"delete\":true}
  Blank lines and lines that start with # are skipped, but count in line numbers.
  With --csv, or if the file name ends in .csv, the input is CSV. The operations and values are those of
  `dayfly update`, plus `delete`. Leave the value empty if the operation takes none:
    type,key,operation,value,ttl
    gcounter,visits,increment,3,
    orset,online,add,anna,30
  The column ttl (seconds) is optional, and so is expires_at (milliseconds since 1970). Other columns are
  ignored. The separator is detected from the header or a sep= line. Unless it is a comma, a number such as
  1.200 is ambiguous and needs --decimal.
  For any other table, name two of its columns with --key-column and --value-column.
  In both formats, writes and map fields whose expires_at has passed are skipped and counted.

Bad lines:
  A file, including redirected standard input (`< FILE`), is validated before anything is applied. Bad
  lines are reported with their numbers and reasons, and nothing is loaded. Fix them and run the same
  command again.
  Input from a pipe is applied as it arrives. The load stops at the first bad line, with all earlier lines
  applied, and prints the line to resume from. With --mark, the same command resumes there automatically.
  A file load stops in the same way if a line fails only when applied, such as a counter at its limit.
  With --skip-bad, bad lines are reported and skipped, and --mark does not return to them. Fix them and
  load them from a separate file.

Ordering:
  With one connection, batches are applied in file order: a replica accepts a batch only after it has
  seen the earlier ones. (This uses a session token, which covers the writes of at most 16 replicas. If
  more replicas take part, the loader pauses to let the earlier writes propagate and starts a new token.)
  With --unordered or several connections, a replica may apply a batch without having seen earlier ones.
  That is safe for operations that commute: counters, grow-only sets, maxregisters and minregisters.

Failures:
  Temporary errors (busy, no replica awake, unreachable) change nothing and are retried for --retry seconds.
  If a replica applied a batch but the broker did not confirm it in time, the replica republishes it, so
  the loader does not resend it. Its lines are reported as not confirmed, and later lines do not wait for them.
  If the connection or the replica fails after a batch was sent, the outcome is unknown: either the whole
  batch was applied or none of it. The loader resends the batch if all of its operations are idempotent:
  `set` on an lwwregister, maxregister or minregister, `add` on a gset, `remove` on an orset or map, any
  twopset operation, and `delete`. (A later `delete` of the same key can still miss the first copy, if that
  arrives late.) Otherwise the load stops and reports which lines are in doubt. --retry-ambiguous resends
  them anyway, so counters may count twice, and values that later lines remove may reappear.
  After the last batch, the loader waits up to --retry seconds for a complete replica that has all of the
  writes. If there is none, for example because all complete replicas were killed at once, it reports the
  lines whose writes may be lost.
  A load that stops early, including on Ctrl-C, prints the line to resume from. All earlier lines are done.
  A second Ctrl-C exits without waiting for pending responses.

Resuming with --mark KEY:
  Each batch atomically sets the maxregister KEY, the mark, to the number of its last line. If a batch gets
  no response, the loader polls the mark for --settle seconds, and for up to --retry seconds more if no
  complete replica responds. If the mark has reached the batch, the batch was applied and the load continues.
  Otherwise the batch is resent. If the mark cannot be read, the load stops as described above.
  Each load first polls the mark for --settle seconds and starts after that line. Running the same command
  again therefore finishes the load, even after a crash, and --from-line is not allowed. Bad lines after the
  last applied batch may be reported again.
  Use a new KEY for each file, and do not write to it from elsewhere. The loader detects the mark of another
  file only if it points past the end of this one.
  --mark requires one connection and ordered batches. Otherwise a later batch could move the mark past lines
  that have not been applied.
  Two risks remain. A batch that is still in flight after --settle seconds (in a slow broker, or in a replica
  that hung or was frozen before publishing it) is resent, and counts twice if the first copy also arrives.
  Increase --settle if messages can take longer. And a batch that is visible on a replica but has not reached
  the broker is lost if that replica is killed at that moment.

Examples:
  dayfly load operations.jsonl
  dayfly load operations.jsonl --from-line 1201
  dayfly load operations.jsonl --mark loaded:operations.jsonl
  dayfly load towns.csv --key-column town --value-column people
  zcat big.jsonl.gz | dayfly load - --connections 4 --json

Exit codes:
  0    all lines were applied, and a complete replica has them
  1    some lines were bad, or the cluster rejected a batch
  2    usage error
  3    unreachable
  5    some lines are in doubt, are not confirmed yet, or may have been lost
  130  interrupted";
