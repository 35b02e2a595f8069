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

// The labels by which users, and MetalLB, select the objects.
const (
	nodeLabel      = "metallb.io/node"
	nameLabel      = "metallb.io/service-name"
	namespaceLabel = "metallb.io/service-namespace"
)

// statusKind is one of the two kinds of objects.
type statusKind struct {
	name, plural, prefix string
	// appliesToAddress reports whether an address has objects of this kind.
	appliesToAddress func(*announce.Announcement) bool
	// appliesToPool reports whether a pool may have such addresses.
	appliesToPool func(model.Pool) bool
	// announcingNodes yields each node that announces the addresses of a Service, with its interfaces or its peers.
	announcingNodes func(*model.Snapshot, []*announce.Announcement) iter.Seq2[string, []string]
}

func layer2Kind() statusKind {
	return statusKind{"ServiceL2Status", "servicel2statuses", "l2-",
		func(a *announce.Announcement) bool { return a.Node != "" },
		func(p model.Pool) bool { return !p.IsBGPOnly() }, layer2Announcers}
}

func bgpKind() statusKind {
	return statusKind{"ServiceBGPStatus", "servicebgpstatuses", "bgp-", (*announce.Announcement).UsesBGP,
		func(p model.Pool) bool { return len(p.BGP) > 0 }, bgpAdvertisers}
}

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

// announcementsOf returns those of a Service that have objects of this kind. svc may be nil.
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

// objectName is the same in every process, so that two leaders never make two objects for one Service and node.
func (k statusKind) objectName(service model.ServiceName, node string) string {
	sum := sha256.Sum256([]byte(service.String() + "/" + node))
	return k.prefix + hex.EncodeToString(sum[:10])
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

// objectStatus is the status of an object.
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

func (k statusKind) newObject(service model.ServiceName, node string, details []string) statusObject {
	o := statusObject{
		Status: objectStatus{Node: node, ServiceName: service.Name, ServiceNamespace: service.Namespace},
		Metadata: metadata{k.objectName(service, node),
			map[string]string{nameLabel: service.Name, namespaceLabel: service.Namespace}},
	}
	if len(node) <= validation.LabelValueMaxLength { // the name of a node may be longer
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

// peersOrInterfaces returns the peers or the interfaces.
func (c objectStatus) peersOrInterfaces() []string {
	names := c.Peers
	for _, i := range c.Interfaces {
		names = append(names, i.Name)
	}
	return names
}

// digest stands for the peers or the interfaces of an object. It is 0 if they are not known.
type digest uint64

func digestOf(details []string) digest {
	sum := sha256.Sum256([]byte(strings.Join(details, "\n")))
	return digest(binary.BigEndian.Uint64(sum[:]) | 1)
}
