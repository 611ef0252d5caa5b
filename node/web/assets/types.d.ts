// The answers of /api/v1 as far as the console reads them, and what its pages have in common.

export type Protocol = "mysql" | "pgsql";
export type Tone = "good" | "warn" | "bad" | "info" | "quiet";
export type Content = Node | string | number | null | undefined | false | Content[];

export interface Account {
  user: string;
  role: "admin" | "stats";
}

export interface Member {
  node_id: number;
  name: string;
  role: string;
  voter: boolean;
  raft_addr: string;
  applied_index: number;
  lag_entries: number;
  contact_ms?: number;
  build: string;
}

export interface Cluster {
  cluster_id: string;
  node_id: number;
  name: string;
  term: number;
  leader_id: number;
  applied_index: number;
  revision: number;
  members: Member[];
  quorum: { voters: number; needed: number; reachable: number };
  modules: { module: string; revision: number; hash: string }[];
  read_only_reason: string;
  feature_level: number;
  known_level: number;
}

export interface Domain {
  protocol: Protocol;
  writer_hostgroup: number;
  kind: string;
  phase: string;
  writers: string[];
  role_version: number;
  frozen: boolean;
  frozen_by: string;
  blocked: boolean;
  fenced: boolean;
  alerts: { name: string; message: string }[];
  risks: string[];
  executor: string;
  protected: boolean;
  ackers: string[];
  /** Empty outside a promotion or a cutover. */
  step: string;
  target: string;
  /** Empty unless a failover has been rehearsed. */
  rehearsal: string;
  rehearsal_problems: ServerProblem[];
  /** The things that the rehearsal could not check. */
  unverified: string[];
  zone_loss: string;
  /** `step` and `target` are those of a cutover. */
  in_cutover: boolean;
  /** The primary of the side that follows by logical replication, or empty. */
  follower: string;
  follower_lag_bytes?: number | null;
}

/** A row of `FAILOVER PREPARE`. */
export interface ServerProblem {
  server: string;
  problem: string;
  remedy: string;
}

export interface Verdict {
  protocol: Protocol;
  writer_hostgroup: number;
  server: string;
  role: string;
  reason: string;
  verdict: string;
  /** What the server last said of itself, as JSON. */
  facts: string;
  votes: { node_name: string; vote: string; age_ms: number }[];
}

export interface Decision {
  decision_id: string;
  protocol: Protocol;
  writer_hostgroup: number;
  role_version_after: number;
  action: string;
  reason: string;
  actor: string;
  result: string;
  writers_before: string[];
  writers_after: string[];
  evidence: string;
  proposed_at_unix_ms: number;
  detect_ms: number;
  decide_ms: number;
  fence_wait_ms: number;
}

export interface ServerEvidence {
  server: string;
  verdict: string;
  role: string;
  why: string;
  observers?: Observer[];
}

export interface Observer {
  node: number;
  vote: string;
  /** The server's last answer to this node, however old. */
  facts: object | null;
  /** The age of `facts`. */
  age_ms: number;
  error: string | null;
}

export interface Evidence {
  summary?: string;
  servers?: ServerEvidence[];
}

/** A time in which a hostgroup took no writes, from `stoppedMs` to `resumedMs`. */
export interface WriteStop {
  /** Such as "Failover" or "Switchover", and "Stop" if no primary was replaced. */
  kind: string;
  protocol: Protocol;
  /** -1 for many hostgroups. */
  writer_hostgroup: number;
  /** The primaries that were replaced. */
  former: string[];
  /** The primaries afterwards; unknown for a stop that only an alert has told. */
  writers: string[];
  /** A sentence about the cause of a "Stop". */
  cause: string;
  /** Empty if the cluster has decided. */
  operator: string;
  stoppedMs: number;
  resumedMs: number;
  /** `stoppedMs` is only the first report of a fault that may be older. */
  mayBeLonger: boolean;
  /** The nodes that took no writes, if the others reported no stop. */
  onlyOn?: string[];
}

export interface Figures {
  queries_per_s: number;
  errors_per_s: number;
  mean_us: number | null;
  p99_us: number | null;
  clients: number;
  connections: number;
  refused_logins_per_s: number;
  waiting: number;
}

export interface Point extends Record<Protocol, Figures> {
  time_ms: number;
}

/** Five minutes of the history. Numbers of clients and connections are peaks. */
export interface DayFigures {
  queries_per_s: number;
  slow_queries_per_s: number;
  connect_errors_per_s: number;
  clients: number;
  waiting: number;
  connections_used: number;
  errors_per_s: number;
  p99_us: number | null;
}

export interface DayPoint extends Record<Protocol, DayFigures> {
  time_ms: number;
}

export interface NodeTraffic {
  node_id: number;
  stage: string;
  uptime_s: number;
  troubles: string[];
  refused_logins: number;
  figures: Figures;
  cpu_percent: number | null;
  memory_bytes: number | null;
  disk_free_bytes: number | null;
  disk_size_bytes: number | null;
  open_fds: number | null;
  max_fds: number | null;
}

export interface Problem {
  kind: string;
  severity: "critical" | "warning" | "info";
  subject: string;
  protocol: Protocol | "";
  hostgroup?: number;
  server: string;
  nodes: string[];
  since_ms: number;
  summary: string;
  cause: string;
  action: string;
  consequences: Condition[];
}

/** A problem or one of its consequences. */
export type Condition = Omit<Problem, "since_ms" | "action" | "consequences">;

export interface Overview {
  problems: { problems: Problem[]; time_ms: number; warnings: string[] };
  cluster: Cluster;
  failover: { domains: Domain[]; warnings: string[] };
  traffic: { time_ms: number; nodes: NodeTraffic[]; points: Point[]; warnings: string[] };
}

export interface Revision {
  revision: number;
  time: string;
  actor: string;
  client_addr: string;
  channel: string;
  statement: string;
  comment: string;
}

export interface TableChanges {
  table: string;
  inserted: number;
  updated: number;
  deleted: number;
  rows: { op: string; key: string; columns: { name: string; old?: string; new?: string }[] }[];
}

export type Change = TableChanges["rows"][number] & { table: string };

export interface Diff {
  changes?: { tables: TableChanges[] };
  revision: number;
}

/** The answer to a dry run. */
export interface Plan extends Diff {
  warnings: string[];
}

export interface SqlResult {
  columns: string[];
  rows: { values: { text?: string }[] }[];
  info: string;
  warnings: string[];
}

/** A row of an SQL result, by column. */
export type SqlRow = Record<string, string | undefined>;

/** The answers of GET, by path. */
export interface Answers {
  session: Account;
  overview: Overview;
  config: { document: string };
  "config/diff": Diff;
  "config/history": { revisions: Revision[] };
  "failover/verdicts": { servers: Verdict[] };
  "failover/decisions": { decisions: Decision[] };
}

/** A row of a view, with these text and number columns. */
type Row<Texts extends string, Numbers extends string> = Record<Texts | "node", string> &
  Record<Numbers, number> & { protocol: Protocol };

/** A server in one hostgroup, on one node. */
export interface Pool
  extends Row<
    "hostname" | "server" | "status" | "reason" | "role" | "role_explanation",
    "hostgroup" | "port" | "used" | "free" | "connect_errors" | "queries" | "latency_us"
  > {
  weight: number;
  max_connections: number;
  /** The queue of the whole hostgroup. */
  waiting: number;
  lag_ms: number | null;
  max_lag_ms: number | null;
  answers: boolean | null;
  read_only: boolean | null;
  replication: "running" | "stopped" | "";
  sources: string[];
  /** The writer hostgroup of its failover domain. */
  domain: number | null;
  hostgroup_role: "writer" | "backup" | "reader" | "offline" | "";
  latched: boolean;
}

/** A server connection that waits for a lock, or holds one that others wait for. */
export interface Lock {
  protocol: Protocol;
  server: string;
  backend_id: number;
  origin: "node" | "direct" | "server" | "unknown";
  /** The node and the session's id. */
  session: [string, number] | null;
  user: string;
  client: string;
  application: string;
  state: "waiting" | "idle" | "idle_in_transaction" | "running" | "committing" | "unknown";
  statement: string | null;
  busy_ms: number | null;
  time_ms: number | null;
  /** The kind of the lock. */
  waits_for: string | null;
  /** A `backend_id` of the same server. */
  blocked_by: number | null;
  depth: number;
  blocks: number;
  is_guess: boolean;
}

/** A row of the page Sessions. Only a lock brings a client without a session into it. */
export interface Client
  extends Omit<Views["sessions"], "id" | "time_ms" | "schema" | "client_port"> {
  id: number | null;
  time_ms: number | null;
  lock?: Lock;
  blocker?: Lock;
  /** Its indentation in the tree. */
  depth?: number;
}

/** The rows of `stats/NAME`. */
export interface Views {
  servers: Pool;
  errors: Row<"hostname" | "username" | "last_error", "port" | "count_star" | "last_seen"> & {
    errno?: number;
    sqlstate?: string;
  };
  statements: Row<
    "schema" | "username" | "client_address" | "digest" | "digest_text" | "workload_class",
    "hostgroup" | "count_star" | "sum_time" | "max_time" | "p99_time" | "sum_rows_sent"
  > & {
    /** Absent, like the next two, from a digest that has not run since the last save. */
    live_calls?: number;
    pipelined?: number;
    /** Only for PostgreSQL. */
    plan_reuses?: number;
    /** The begin of the totals. Absent from a node of level 11. */
    since_ms?: number | null;
  };
  locks: Lock;
  sessions: Row<"client" | "command", "id" | "time_ms"> &
    Record<"user" | "schema" | "server" | "statement", string | null> &
    Record<"hostgroup" | "transaction_ms", number | null> & {
      pins: { reason: string; digest: string }[];
      client_port: number | null;
      application: string;
      last_statement: string | null;
      busy_ms?: number | null;
    };
  pins: Row<"reason" | "digest" | "digest_text", "hostgroup" | "sessions" | "count_star">;
  rules: Row<never, "rule_id" | "hits" | "guarded">;
  classes: Row<
    "class",
    "hostgroup" | "running" | "queued" | "queries" | "errors" | "rejected" | "shed" | "p99_us"
  >;
  limits: Row<
    "class" | "tenant" | "username" | "digest",
    "hostgroup" | "concurrency" | "rps" | "running" | "queued" | "rejected" | "queue_timeouts"
  >;
  tenants: Row<"tenant", "weight" | "running" | "queued" | "queries" | "rejected" | "shed">;
  breakers: Row<"breaker_id" | "state" | "reason", "level" | "since"> &
    Record<"p99_us" | "baseline_us", number | null>;
  "breaker-events": Row<"breaker_id" | "from_state" | "to_state" | "cause" | "reason", "time">;
  "mcp-calls": Row<
    | "ts"
    | "phase"
    | "call_id"
    | "username"
    | "subject"
    | "tool"
    | "target_id"
    | "digest_text"
    | "verdict"
    | "error_code",
    "rows_sent" | "duration_us"
  >;
  "mcp-users": Row<
    "name",
    "calls" | "errors" | "blocked" | "limited" | "rows_sent" | "last_used_at"
  >;
  sources: Row<
    "name" | "target_id" | "mode" | "state" | "last_error",
    "docs" | "chunks" | "embedded"
  > & { lag_ms: number | null };
  "write-stops": Row<"summary", "stopped_ms" | "resumed_ms"> & {
    hostgroup: number | null;
    /** Absent from a node of level 11. */
    is_local?: boolean;
  };
  day: DayPoint;
  "day-statements": Row<"digest" | "digest_text", "count_star" | "sum_time"> & {
    /** Pairs of an hour's start, and the statement's time in that hour. */
    hours: [number, number][];
  };
}

export interface View<R> {
  time_ms: number;
  rows: R[];
  warnings: string[];
}

/** What the shell gives a page. */
export interface Context {
  isAdmin: boolean;
  /** The values behind `?` in the address. */
  query: URLSearchParams;
  /** As of the last refresh, with all points of the last quarter of an hour. */
  overview(): Overview;
  /** Reads a view, and shows its warnings. */
  view<N extends keyof Views>(name: N): Promise<View<Views[N]>>;
  /** Reads the page's lists anew, even while the page is paused. */
  refresh(): void;
  /** Shows an action with the row that it is for, and runs it if the user confirms. */
  propose(action: Action, row?: Content): void;
}

export interface Page {
  content: Content;
  /** Shows what a new overview says. */
  draw?(): void;
  /** Reads and shows the page's own lists. */
  refresh?(): Promise<void>;
}

export interface Statement {
  /** Texts of users stand in it as `?`. */
  sql: string;
  parameters?: string[];
}

export interface Consequence {
  text: string;
  /** `bad` hits all clients of a hostgroup or of a user, or destroys work, so a click is not enough. */
  tone: "info" | "warn" | "bad";
}

/** What the user has entered in an action's dialog. */
export interface Choice {
  note: string;
  option: boolean;
}

export interface Action {
  title: string;
  /**
   * What it does to clients, as things stand. Asked when the dialog opens, when the option changes
   * and when it is sent. If the node refuses a request of this function, the action cannot be sent.
   */
  consequences(choice: Choice): Promise<Consequence[]>;
  /** The name to type where a consequence harms all clients. */
  target: string;
  explanation: string;
  /** The text of the button. */
  verb: string;
  /** It changes nothing that the nodes must agree on. */
  worksWithoutQuorum?: boolean;
  /** It ends work or undoes changes. */
  isDangerous?: boolean;
  /** The statement answers only after several steps, which the page shows meanwhile. */
  hasSteps?: boolean;
  /** The label of a field for free text, if there is one. */
  note?: string;
  /** The label of a check box, if there is one. */
  option?: string;
  /** The texts while the box is checked, if the option makes it another action. */
  withOption?: Pick<Action, "title" | "explanation" | "verb">;
  statement(choice: Choice): Statement;
  /** What it would change. */
  preview?(): Promise<Content>;
}

export interface Column<R> {
  title: string;
  cell(row: R): Content;
  /** Makes the column sortable, the largest first. */
  order?(row: R): number;
  /**
   * `number` stands to the right, `text` takes the free width, the lines of a `name` wrap if they
   * are long, and `words` wrap if the table lacks room.
   */
  kind?: "number" | "text" | "name" | "words";
}

export interface TableOptions<R> {
  title: string;
  columns: Column<R>[];
  key(row: R): unknown[];
  /** Shown instead of no rows. */
  empty: string;
  /** Buttons at the end of a row, by their text. A handler gets a copy of the row for its dialog. */
  buttons?(row: R): Record<string, ((copy: Content) => void) | false>;
  /** Adds a search field, which looks into this text. */
  search?(row: R): string;
  /** The title of the column that sorts at first. */
  sortedBy?: string;
  /** A remark beside the title. */
  hint?: Content;
}
