//! What `dayfly load --help` says below the options.

pub const LOAD: &str = "\
The file:
  One operation a line, as a JSON object with type, key and operation (at most 1 MiB a line):
    {\"type\":\"gcounter\",\"key\":\"visits\",\"increment\":3}
    {\"type\":\"orset\",\"key\":\"tags\",\"add\":[\"red\",\"green\"]}
    {\"type\":\"lwwregister\",\"key\":\"greeting\",\"set\":\"good day\"}
    {\"type\":\"map\",\"key\":\"user:7\",\"update\":{\"visits\":{\"type\":\"gcounter\",\"increment\":1}}}
    {\"type\":\"orset\",\"key\":\"tags\",\"delete\":true}
  Blank lines and lines that begin with # are passed over, but counted.
  With --csv, or if its name ends with .csv, it is a table, as spreadsheets save it; operation and value are what
  `dayfly update` takes, with `delete` besides, and an empty value is none:
    type,key,operation,value
    gcounter,visits,increment,3
    orset,tags,add,red

Bad lines:
  A file is checked to its end before anything of it is applied, also if it is standard input (`< FILE`). If lines are bad,
  they are told with their numbers and reasons, and nothing is loaded: correct them, and give the same command again.
  What comes through a pipe is applied as it comes. There the run ends at a bad line, with all before it applied, and says
  from which line to go on; with --mark the same command does so by itself. That also happens in a file, where a line turns
  out to be bad only when it is applied (a counter at its bound).
  With --skip-bad bad lines are told and passed over for good, also with --mark. Load them from a file of their own once
  they are corrected.

Order:
  With one connection, batches are applied in the order of their lines: each is taken only by a replica that has seen
  those before it. (The token that says so names at most 16 replicas' writes. Over a run in which more of them write, it
  begins anew, after a pause in which what it named arrives.) With --unordered, or more than one connection, batches may
  be taken by replicas that have not seen the earlier ones; that is as good where the order does not matter: counters,
  sets that only grow, maxregisters and minregisters.

When something fails:
  What the cluster refuses for now (busy, nobody awake, not reachable) has changed nothing, and is tried again for
  --retry seconds.
  A batch that one replica has applied, but the broker did not confirm in time, is not sent again, since that replica
  does so. Its lines are told and count as not confirmed; lines after it do not wait for them.
  If the connection breaks, or the replica is lost, after a batch was sent, it may have been applied or not, as a
  whole. If it holds nothing but `set` of lwwregisters, maxregisters and minregisters, `add` to gsets, `remove` from
  orsets and maps, operations of twopsets, and `delete`, it is sent again: twice is as good as once (only, a later
  `delete` of the same key may miss what the lost replica wrote, if that still arrives). Else the run ends and says which
  lines are in doubt. With --retry-ambiguous they are sent again all the same: counters may then count twice, and what
  later lines take back may stay.
  At the end a complete replica is looked for that has all that was written, for --retry seconds. If there is none, as
  when all complete replicas were killed at once, the run says which lines are not certain: part of what they wrote may be
  lost.
  A run that ends early, also by Ctrl-C, says from which line to go on; all before it are done. (A second Ctrl-C does
  not wait for the answers that are due.)

With --mark KEY:
  Each batch also sets the maxregister KEY to the number of its last line, and is applied with it or not at all. So
  nothing stays in doubt: if no answer comes, the mark is read for --settle seconds, and --retry more while no complete
  replica tells it. If it reaches the batch, that was applied and the run goes on; if it does not, the batch is sent
  again. If it cannot be read, the run ends as above.
  Each run begins by reading it, for --settle seconds as well, and goes on behind it; so after any end, even a crash,
  the same command does the rest, and --from-line is refused. (Lines at which no batch was applied, being bad or blank,
  may be told again.) Take a new KEY for each file, and let nothing else write it: of another file's mark only one
  beyond this file's end is noticed.
  It takes one connection and the order above: batches that overtake each other would lift the mark over lines that are
  not applied.
  What remains is a risk at both ends. A batch that is still under way after --settle seconds (in a slow broker, or in
  a replica that hung, or was frozen before its writes were out) is sent again and counts twice if it still arrives:
  take more seconds where messages take longer. And one that is seen on a replica, while the broker does not have it
  yet, is lost if that replica is killed right then.

Examples:
  dayfly load operations.jsonl
  dayfly load operations.jsonl --from-line 1201
  dayfly load operations.jsonl --mark loaded:operations.jsonl
  zcat big.jsonl.gz | dayfly load - --connections 4 --json

Exit codes:
  0 all lines applied, and a complete replica has them; 1 some were bad, or the run ended because of a refusal; 2 wrong
  usage; 3 not reachable; 5 some lines are in doubt, not confirmed yet, or not certain to have survived; 130 interrupted";
