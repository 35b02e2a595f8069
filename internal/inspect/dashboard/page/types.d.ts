// The JSON that the server sends. The Go types of the same names document the fields.

export type Outcome = "passes" | "doubtful" | "fails";

export interface Query {
  from?: string;
  to?: string;
  namespace?: string;
  protocol?: string;
}

export interface Verdict {
  outcome: Outcome;
  reason?: string;
  problem?: string;
}

export interface Box extends Verdict {
  id: string;
  kind: string;
  role: "entry" | "service" | "missing" | "workload";
  namespace?: string;
  name: string;
  workload?: string;
  detail?: string;
  ports?: string[];
  question?: Query;
}

export interface Edge extends Verdict {
  from: string;
  to: string;
  observed?: boolean;
  connections?: number;
  perMinute?: number;
  unit?: string;
  labels: string[];
  question: Query;
}

export interface ServiceMap {
  boxes: Box[];
  edges: Edge[];
  moreBoxes?: number;
  moreEdges?: number;
}

export interface Problem {
  id: string;
  outcome: Outcome;
  subject: string;
  cause: string;
  fix: string;
  yaml?: string;
  effects: string[];
  since: number;
  mayBeOlder?: boolean;
  box: string;
  from?: string;
}

export interface Coverage {
  watched: string[];
  unwatched: string[];
  counted: string[];
  loading?: boolean;
}

export interface Backend {
  addr: string;
  pod?: string;
  state: string;
}

export interface Service {
  namespace: string;
  name: string;
  backends: Backend[];
}

export interface Namespace {
  name: string;
  services: number;
  broken?: number;
}

export interface State {
  instance: string;
  total: number;
  services: Service[];
  nodes: { name: string }[];
  checked: boolean;
  notChecked: string[];
  remote?: boolean;
  namespace?: string;
  fixed?: boolean;
  outage?: string;
  map: ServiceMap;
  namespaces: Namespace[];
  problems: Problem[];
  failures: number;
  warnings: number;
  coverage: Coverage;
}

export interface Explanation {
  verdict: string;
  doubtful?: boolean;
  text?: string;
  backendService?: string;
  addrs?: string[];
}

export interface ClientPods {
  pods: { namespace: string; name: string; node: string }[];
  matching: number;
  error?: string;
}
