package explain

import (
	"cmp"
	"net/netip"
	"net/url"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// The kinds of Origin.
const (
	FromPod  = "pod"
	FromNode = "node"
	FromLAN  = "lan"
)

// FromAPIServer is the value of Query.From for the API server.
const FromAPIServer = "apiserver"

// Origin is the place where the connection starts.
type Origin struct {
	Kind     string     `json:"kind"` // pod, node, or lan
	Name     string     `json:"name,omitempty"`
	Addr     netip.Addr `json:"address,omitzero"`
	Node     string     `json:"node,omitempty"` // the node whose dataplane handles the connection first; empty on the LAN
	IsAnyPod bool       `json:"assumed,omitempty"`
	// IsAPIServer is true if the client is the API server. If Name is empty, it runs outside the cluster.
	IsAPIServer bool `json:"apiServer,omitempty"`

	Namespace string     `json:"-"` // the pod's namespace
	Pod       *model.Pod `json:"-"` // set if the pod was read from the API
}

// PodOrigin returns a pod as an Origin. With hostNetwork, it counts as its node.
func PodOrigin(p model.Pod) Origin {
	o := Origin{
		Kind:      FromPod,
		Name:      p.Namespace + "/" + p.Name,
		Addr:      p.Addr,
		Node:      p.Node,
		Namespace: p.Namespace,
		Pod:       &p,
	}
	if p.HostNetwork {
		o.Kind = FromNode
	}
	return o
}

// NodeOrigin returns a node as an Origin.
func NodeOrigin(n *model.Node) Origin {
	return Origin{Kind: FromNode, Name: n.Name, Node: n.Name, Addr: cmp.Or(n.Addr(false), n.Addr(true))}
}

func (o Origin) String() string {
	if o.IsAnyPod {
		return o.ShortString() + " (change with --from)"
	}
	return o.ShortString()
}

// ShortString is like String, but omits the hint about --from.
func (o Origin) ShortString() string {
	return o.ClientName() + model.PrefixIfNotEmpty(", ", o.Location())
}

// ClientName describes the client for use in a sentence, such as "pod default/web" or "the LAN".
func (o Origin) ClientName() string {
	switch {
	case o.IsAPIServer:
		return "the API server" + model.PrefixIfNotEmpty(" through ", o.Name)
	case o.IsAnyPod:
		return "any pod in namespace " + o.Namespace
	case o.Kind == FromLAN && o.Name == "":
		return o.Addr.String()
	case o.Kind == FromLAN:
		return "the LAN"
	case o.Kind == FromNode && o.Name != o.Node: // a hostNetwork pod
		return "pod " + o.Name
	case o.Name != "":
		return o.Kind + " " + o.Name
	}
	return "a " + o.Kind
}

// Location describes the client's address and node, omitting whatever ClientName already says.
func (o Origin) Location() string {
	var parts []string
	switch {
	case (o.Kind == FromLAN || o.IsAPIServer) && o.Name == "":
		return "outside the cluster"
	case o.Kind == FromNode && o.Name != o.Node:
		parts = append(parts, "in the network of "+o.Node)
	}

	if o.Addr.IsValid() {
		parts = append(parts, o.Addr.String())
	}
	if o.Kind == FromPod {
		parts = append(parts, "on "+o.Node)
	}
	return strings.Join(parts, ", ")
}

// FlagValue returns the value of --from that names the origin.
func (o Origin) FlagValue() string {
	switch {
	case o.IsAPIServer:
		return FromAPIServer
	case o.Kind == FromLAN && o.Name != "":
		return FromLAN
	case o.Pod != nil:
		return FromPod + "/" + o.Name
	case o.Name != "":
		return o.Kind + "/" + o.Name
	}
	return o.Addr.String()
}

// Destination is a parsed Query.To.
type Destination struct {
	Namespace       string            // the query's namespace
	Service         model.ServiceName // from svc/NAME; otherwise empty
	Name            string            // name to resolve; otherwise empty
	Addr            netip.Addr        // invalid unless the user gave an address
	Port            string            // number or name; empty if not given
	Protocol        model.Protocol
	ProtocolGuessed bool           // the user gave no protocol
	URL             *url.URL       // an HTTP or WebSocket URL; otherwise nil
	Ingress         *model.Ingress // the Ingress that URL was derived from; may be nil
	Gateway         *model.Gateway // if set, the connection goes to this Gateway, regardless of DNS
	Route           *model.Route   // the route that URL was derived from; may be nil
}

// UsesTLS reports whether the destination is a URL that uses TLS.
func (d Destination) UsesTLS() bool { return UsesTLS(d.URL) }

// UsesTLS reports whether u has the scheme https or wss. u may be nil.
func UsesTLS(u *url.URL) bool { return u != nil && (u.Scheme == "https" || u.Scheme == "wss") }

// Host returns the name that the client sends as SNI or in the Host header.
func (d Destination) Host() string {
	if d.URL != nil {
		return table.NormalizeHost(d.URL.Host)
	}
	return strings.TrimSuffix(d.Name, ".")
}

// IsGRPC reports whether the query names a GRPCRoute, which implies a gRPC request.
func (d Destination) IsGRPC() bool { return d.Route != nil && d.Route.Ref.Kind == model.KindGRPCRoute }
