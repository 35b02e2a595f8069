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

// kind is one of the two kinds of objects.
type kind struct {
	name, plural, prefix string
	// uses reports whether an address has objects of this kind.
	uses func(*announce.Announcement) bool
	// inUse reports whether a pool may have such addresses.
	inUse func(model.Pool) bool
	// nodes yields each node that announces the addresses of a Service, with its interfaces or its peers.
	nodes func(*model.Snapshot, []*announce.Announcement) iter.Seq2[string, []string]
}

func layer2() kind {
	return kind{"ServiceL2Status", "servicel2statuses", "l2-",
		func(a *announce.Announcement) bool { return a.Node != "" },
		func(p model.Pool) bool { return !p.IsBGPOnly() }, announcers}
}

func bgp() kind {
	return kind{"ServiceBGPStatus", "servicebgpstatuses", "bgp-", (*announce.Announcement).UsesBGP,
		func(p model.Pool) bool { return len(p.BGP) > 0 }, advertisers}
}

func announcers(_ *model.Snapshot, all []*announce.Announcement) iter.Seq2[string, []string] {
	return func(yield func(string, []string) bool) {
		for i, a := range all {
			again := slices.ContainsFunc(all[:i], func(o *announce.Announcement) bool { return o.Node == a.Node })
			if !again && !yield(a.Node, a.Interfaces) {
				return
			}
		}
	}
}

func advertisers(s *model.Snapshot, all []*announce.Announcement) iter.Seq2[string, []string] {
	return func(yield func(string, []string) bool) {
		if len(all) == 0 {
			return
		}
		for n := range s.Nodes() {
			if peers := peersAt(s, n.Name, all); len(peers) > 0 && !yield(n.Name, peers) {
				return
			}
		}
	}
}

// peersAt returns the peers to which a node advertises any of the addresses, sorted.
func peersAt(s *model.Snapshot, node string, all []*announce.Announcement) (peers []string) {
	if s.LacksAgent(node) {
		return nil
	}
	for _, a := range all {
		for _, r := range a.Routes(node) {
			peers = append(peers, r.Peer)
		}
	}
	slices.Sort(peers)
	return slices.Compact(peers)
}

// addresses returns those of a Service that have objects of this kind. svc may be nil.
func (k kind) addresses(svc *model.Service, plan *announce.Plan) (all []*announce.Announcement) {
	if svc == nil || svc.Type != model.TypeLoadBalancer {
		return nil
	}
	for _, addr := range svc.LoadBalancerAddrs {
		if a := plan.Lookup(addr); a != nil && k.uses(a) {
			all = append(all, a)
		}
	}
	return all
}

// objectName is the same in every process, so that two leaders never make two objects for one Service and node.
func (k kind) objectName(service model.ServiceName, node string) string {
	sum := sha256.Sum256([]byte(service.String() + "/" + node))
	return k.prefix + hex.EncodeToString(sum[:10])
}

// object is a ServiceL2Status or a ServiceBGPStatus.
type object struct {
	Metadata metadata `json:"metadata"`
	Status   content  `json:"status"`
}

type metadata struct {
	Name   string            `json:"name"`
	Labels map[string]string `json:"labels"`
}

// content is the status of an object.
type content struct {
	Node             string   `json:"node"`
	ServiceName      string   `json:"serviceName"`
	ServiceNamespace string   `json:"serviceNamespace"`
	Peers            []string `json:"peers,omitempty"`
	Interfaces       []link   `json:"interfaces,omitempty"`
}

type link struct {
	Name string `json:"name"`
}

func (k kind) object(service model.ServiceName, node string, details []string) object {
	o := object{
		Status: content{Node: node, ServiceName: service.Name, ServiceNamespace: service.Namespace},
		Metadata: metadata{k.objectName(service, node),
			map[string]string{nameLabel: service.Name, namespaceLabel: service.Namespace}},
	}
	if len(node) <= validation.LabelValueMaxLength { // the name of a node may be longer
		o.Metadata.Labels[nodeLabel] = node
	}
	if k.name == bgp().name {
		o.Status.Peers = details
		return o
	}

	for _, name := range details {
		o.Status.Interfaces = append(o.Status.Interfaces, link{name})
	}
	return o
}

// details returns the peers or the interfaces.
func (c content) details() []string {
	all := c.Peers
	for _, i := range c.Interfaces {
		all = append(all, i.Name)
	}
	return all
}

// digest stands for the peers or the interfaces of an object. It is 0 if they are not known.
type digest uint64

func digestOf(details []string) digest {
	sum := sha256.Sum256([]byte(strings.Join(details, "\n")))
	return digest(binary.BigEndian.Uint64(sum[:]) | 1)
}
