package flows

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/text/layout"
	"minato/internal/text/plural"
)

// Severity orders the rows of a Summary: the highest comes first.
type Severity int

const (
	Success Severity = iota
	Warning          // may be intended, like a UDP flow without replies
	Failure
)

// Outcome says how an attempt to reach a Service went.
type Outcome struct {
	Name     string // a word or two, such as "denied"
	Severity Severity
	Unit     string // the thing that is counted, such as "packet"; empty for connections
}

var (
	outcomeDenied  = Outcome{Name: Denied, Severity: Failure, Unit: "packet"}
	outcomeAudited = Outcome{Name: Audited, Severity: Warning, Unit: "packet"}
	outcomeNoReply = Outcome{Name: "no reply", Severity: Failure}
)

// Observation is traffic from one client to one destination, with one outcome. It need not be a connection.
type Observation struct {
	Client      string     // "namespace/name" of the workload; empty if it is unknown
	ClientAddr  netip.Addr // shown if Client is empty
	Destination string     // such as "shop/web:80"
	Outcome     Outcome
	Count       int
	Detail      string        // the cause of a failure
	Age         time.Duration // time since the last event; 0 if it is unknown
}

// InvolvesNamespace reports whether the traffic comes from or goes to a namespace. The empty name matches all traffic.
func (o Observation) InvolvesNamespace(namespace string) bool {
	prefix := namespace + "/"
	return namespace == "" || strings.HasPrefix(o.Client, prefix) || strings.HasPrefix(o.Destination, prefix)
}

// Summary adds up observations, in one row for each client workload, destination and outcome. Clients without a known
// workload share a row, so that the visitors of a public Service do not fill the screen. The zero value is empty.
type Summary struct {
	rows map[summaryKey]*summaryRow
}

type summaryKey struct {
	client, destination string
	outcome             Outcome
}

type summaryRow struct {
	summaryKey
	count       int
	age         time.Duration       // the smallest Age
	clientAddrs map[netip.Addr]bool // only for clients without a known workload
	details     map[string]bool
}

// maxDetails is the number of different causes that one row lists.
const maxDetails = 2

// minShownAge is the age from which a failure says when it was last seen, because it may have been fixed since.
const minShownAge = 30 * time.Second

// Add counts an observation.
func (s *Summary) Add(o Observation) {
	if s.rows == nil {
		s.rows = map[summaryKey]*summaryRow{}
	}
	key := summaryKey{o.Client, o.Destination, o.Outcome}
	row := s.rows[key]
	if row == nil {
		row = &summaryRow{summaryKey: key, age: o.Age, clientAddrs: map[netip.Addr]bool{}, details: map[string]bool{}}
		s.rows[key] = row
	}

	row.count += o.Count
	row.age = min(row.age, o.Age)
	if o.Client == "" {
		row.clientAddrs[o.ClientAddr] = true
	}
	if o.Detail != "" {
		row.details[o.Detail] = true
	}
}

// IsEmpty reports whether the summary has no rows.
func (s *Summary) IsEmpty() bool { return len(s.rows) == 0 }

// Print writes the summary as a table, failures first. A width of 0 means no limit.
func (s *Summary) Print(w io.Writer, width int) error {
	rows := slices.SortedFunc(maps.Values(s.rows), func(a, b *summaryRow) int {
		return cmp.Or(
			cmp.Compare(b.outcome.Severity, a.outcome.Severity),
			cmp.Compare(a.client, b.client),
			cmp.Compare(a.destination, b.destination),
			cmp.Compare(a.outcome.Name, b.outcome.Name),
			cmp.Compare(a.outcome.Unit, b.outcome.Unit),
		)
	})

	table := layout.Table{Width: width, Header: []string{"CLIENT", "SERVICE", "OUTCOME", "COUNT"}, DetailHeader: "DETAIL"}
	for _, row := range rows {
		details := plural.Truncate(slices.Sorted(maps.Keys(row.details)), maxDetails)
		// Conntrack also lists the connections that a NetworkPolicy drops, but the backend is not to blame for those.
		if row.outcome == outcomeNoReply && s.rows[summaryKey{row.client, row.destination, outcomeDenied}] != nil {
			details = []string{"probably the denied connections"}
		}
		if row.outcome.Severity == Failure && row.age >= minShownAge {
			details = slices.Insert(details, 0, fmt.Sprintf("last seen %s ago", row.age))
		}
		table.AddRowWithDetail(strings.Join(details, "; "), row.clientText(), row.destination, row.outcome.Name,
			row.countText())
	}
	return table.Print(w)
}

func (r *summaryRow) clientText() string {
	if len(r.clientAddrs) > 1 {
		return plural.Count(len(r.clientAddrs), "address")
	}
	for addr := range r.clientAddrs {
		return addr.String()
	}
	return r.client
}

func (r *summaryRow) countText() string {
	if r.outcome.Unit == "" {
		return strconv.Itoa(r.count)
	}
	return plural.Count(r.count, r.outcome.Unit)
}

// Observation converts the flow for a Summary.
func (f Flow) Observation() Observation {
	o := Observation{
		Client:      cmp.Or(f.ClientWorkload, f.ClientPod),
		ClientAddr:  f.Client.Addr(),
		Destination: formatDestination(f.Service, f.Frontend.Port(), f.Protocol),
		Outcome:     Outcome{Name: "ok"},
		Count:       1,
	}

	backend := cmp.Or(f.BackendPod, formatPeer(f.Backend, ""))
	switch f.State {
	case Denied, Audited:
		o.Destination = f.deniedDestination()
		o.Outcome = outcomeDenied
		o.Count = int(f.Packets)
		o.Detail = f.describeDenial()
		if f.State == Audited {
			o.Outcome = outcomeAudited
		}
	case Ended:
		o.Outcome = Outcome{Name: Ended, Severity: Failure}
		o.Detail = "minato ended them " + f.EndReason.Description()
	case "syn sent", "cookie wait": // the first state of TCP, and of SCTP
		o.Outcome = outcomeNoReply
		if f.Backend.IsValid() {
			o.Detail = backend + " has not answered"
		}
	case "unreplied":
		o.Outcome = Outcome{Name: "one-way", Severity: Warning}
		o.Detail = "no reply so far, which is normal for some UDP protocols"
	}
	return o
}

// deniedDestination names the destination of a denial: its Service, or else its pod or address.
func (f Flow) deniedDestination() string {
	if f.DeniedPort != (ServicePort{}) {
		return formatDestination(f.DeniedPort.Service.String(), f.DeniedPort.Port, f.Protocol)
	}
	if f.BackendPod != "" {
		return formatDestination(f.BackendPod, f.Backend.Port(), f.Protocol) + " (pod)"
	}

	host := f.Backend.Addr().String()
	if f.Backend.Addr().Is6() {
		host = "[" + host + "]"
	}
	return formatDestination(host, f.Backend.Port(), f.Protocol)
}

// formatDestination returns a text such as "shop/web:80" or "shop/dns:53/udp". ICMP has no port.
func formatDestination(name string, port uint16, protocol string) string {
	switch {
	case port == 0:
		return name + " " + protocol
	case protocol == model.TCP.String():
		return fmt.Sprintf("%s:%d", name, port)
	}
	return fmt.Sprintf("%s:%d/%s", name, port, protocol)
}

// WorkloadsByAddr maps the IPs of pods to the "namespace/name" of their workloads.
func WorkloadsByAddr(pods []model.Pod) map[netip.Addr]string {
	workloads := map[netip.Addr]string{}
	for i := range pods {
		pod := &pods[i]
		if pod.HostNetwork {
			continue
		}

		// The address of a terminated pod may have been reused, so a running pod takes precedence.
		for _, addr := range []netip.Addr{pod.Addr, pod.SecondaryAddr} {
			if addr.IsValid() && (workloads[addr] == "" || !pod.IsTerminated()) {
				workloads[addr] = pod.Workload().ObjectName.String()
			}
		}
	}
	return workloads
}
