package metallbstatus

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"iter"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// MetalLB's labels on status objects, which users and MetalLB itself select by.
const (
	nodeLabel             = "metallb.io/node"
	serviceNameLabel      = "metallb.io/service-name"
	serviceNamespaceLabel = "metallb.io/service-namespace"
)

// statusKind describes one of the two kinds that this package writes: ServiceL2Status or ServiceBGPStatus.
type statusKind struct {
	name, plural, namePrefix string
	// appliesToAddress reports whether an address is announced with this kind's protocol: layer 2 or BGP.
	appliesToAddress func(*announce.Announcement) bool
	// appliesToPool reports whether a pool's addresses can be announced with that protocol.
	appliesToPool func(model.Pool) bool
	// announcingNodes yields each node that announces the addresses of a Service, with its interfaces or its peers.
	announcingNodes func(*model.Snapshot, []*announce.Announcement) iter.Seq2[string, []string]
}

func layer2Kind() statusKind {
	return statusKind{
		name:             "ServiceL2Status",
		plural:           "servicel2statuses",
		namePrefix:       "l2-",
		appliesToAddress: func(a *announce.Announcement) bool { return a.Node != "" },
		appliesToPool:    func(p model.Pool) bool { return !p.IsBGPOnly() },
		announcingNodes:  layer2Announcers,
	}
}

func bgpKind() statusKind {
	return statusKind{
		name:             "ServiceBGPStatus",
		plural:           "servicebgpstatuses",
		namePrefix:       "bgp-",
		appliesToAddress: (*announce.Announcement).UsesBGP,
		appliesToPool:    func(p model.Pool) bool { return len(p.BGPAdvertisements) > 0 },
		announcingNodes:  bgpAdvertisers,
	}
}

// layer2Announcers yields each node that announces one of the addresses on layer 2, with its interfaces.
func layer2Announcers(_ *model.Snapshot, announcements []*announce.Announcement) iter.Seq2[string, []string] {
	return func(yield func(string, []string) bool) {
		for i, a := range announcements {
			duplicate := slices.ContainsFunc(announcements[:i], func(o *announce.Announcement) bool { return o.Node == a.Node })
			if !duplicate && !yield(a.Node, a.Interfaces) {
				return
			}
		}
	}
}

// bgpAdvertisers yields each node that advertises one of the addresses over BGP, with its peers.
func bgpAdvertisers(s *model.Snapshot, announcements []*announce.Announcement) iter.Seq2[string, []string] {
	return func(yield func(string, []string) bool) {
		if len(announcements) == 0 {
			return
		}
		for n := range s.Nodes() {
			if peers := peersOfNode(s, n.Name, announcements); len(peers) > 0 && !yield(n.Name, peers) {
				return
			}
		}
	}
}

// peersOfNode returns the peers to which a node advertises any of the addresses, sorted.
func peersOfNode(s *model.Snapshot, node string, announcements []*announce.Announcement) (peers []string) {
	if s.LacksAgent(node) {
		return nil
	}
	for _, a := range announcements {
		for _, r := range a.Routes(node) {
			peers = append(peers, r.Peer)
		}
	}
	slices.Sort(peers)
	return slices.Compact(peers)
}

// announcementsOf returns the announcements of a Service that use this kind's protocol. svc may be nil.
func (k statusKind) announcementsOf(svc *model.Service, plan *announce.Plan) (announcements []*announce.Announcement) {
	if svc == nil || svc.Type != model.TypeLoadBalancer {
		return nil
	}
	for _, addr := range svc.LoadBalancerAddrs {
		if a := plan.Lookup(addr); a != nil && k.appliesToAddress(a) {
			announcements = append(announcements, a)
		}
	}
	return announcements
}

// objectName returns the name of the object for a Service and a node. The name is deterministic, so that two leaders
// never create duplicates.
func (k statusKind) objectName(service model.ServiceName, node string) string {
	sum := sha256.Sum256([]byte(service.String() + "/" + node))
	return k.namePrefix + hex.EncodeToString(sum[:10])
}

// statusObject is a ServiceL2Status or a ServiceBGPStatus.
type statusObject struct {
	Metadata metadata     `json:"metadata"`
	Status   objectStatus `json:"status"`
}

type metadata struct {
	Name   string            `json:"name"`
	Labels map[string]string `json:"labels"`
}

type objectStatus struct {
	Node             string          `json:"node"`
	ServiceName      string          `json:"serviceName"`
	ServiceNamespace string          `json:"serviceNamespace"`
	Peers            []string        `json:"peers,omitempty"`
	Interfaces       []interfaceInfo `json:"interfaces,omitempty"`
}

type interfaceInfo struct {
	Name string `json:"name"`
}

// newObject returns the object for a Service and a node. details are its BGP peers or its interfaces, depending on the
// kind.
func (k statusKind) newObject(service model.ServiceName, node string, details []string) statusObject {
	o := statusObject{
		Status: objectStatus{Node: node, ServiceName: service.Name, ServiceNamespace: service.Namespace},
		Metadata: metadata{
			Name:   k.objectName(service, node),
			Labels: map[string]string{serviceNameLabel: service.Name, serviceNamespaceLabel: service.Namespace},
		},
	}
	if len(node) <= validation.LabelValueMaxLength { // node names can be too long for a label
		o.Metadata.Labels[nodeLabel] = node
	}
	if k.name == bgpKind().name {
		o.Status.Peers = details
		return o
	}

	for _, name := range details {
		o.Status.Interfaces = append(o.Status.Interfaces, interfaceInfo{name})
	}
	return o
}

func (c objectStatus) peersOrInterfaces() []string {
	names := c.Peers
	for _, i := range c.Interfaces {
		names = append(names, i.Name)
	}
	return names
}

// digest is a hash of the peers or interfaces of an object. It is 0 if they are unknown.
type digest uint64

func digestOf(details []string) digest {
	sum := sha256.Sum256([]byte(strings.Join(details, "\n")))
	return digest(binary.BigEndian.Uint64(sum[:]) | 1) // never 0, which means unknown
}
