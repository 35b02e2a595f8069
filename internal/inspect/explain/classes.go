package explain

import (
	"cmp"
	"fmt"

	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/table"
)

// classesWith returns the addresses at which Ingresses have rules for the host of a URL: "" for the shared one, and
// then the classes with their own.
func (w *World) classesWith(to destination) (all []string) {
	plan := w.routes("")
	for _, class := range append([]string{""}, plan.Classes()...) {
		if to.url != nil && plan.At(class).Port(route.IngressPort(to.tls())).Serves(table.Hostname(to.url.Hostname())) {
			all = append(all, class)
		}
	}
	return all
}

// noteOtherClasses says where else the host of a request is served than at the address of class.
func (t *trace) noteOtherClasses(class string, found bool) {
	for _, other := range t.classesWith(t.to) {
		if other == class {
			continue
		}
		name := model.ClassService(other)
		where := "Service " + name.String()
		if s := t.Snapshot.Service(name); s != nil && len(s.LoadBalancerAddrs) > 0 {
			where += " (" + few(s.LoadBalancerAddrs) + ")"
		}
		if found {
			t.r.notef("another class has its own rules for %s, at %s", t.to.url.Hostname(), where)
		} else {
			t.r.advise("%s belongs to a class with another address: connect to %s", t.to.url.Hostname(), where)
		}
	}
}

// doubtAddress is for a view from outside, which does not know the classes of a proxy. It doubts that a request
// reaches an Ingress whose status names another Service than the one that the request has come through.
func (t *trace) doubtAddress(i *model.Ingress, own *model.Service) {
	if t.through != nil && own != nil && sharesAddress(own, i) && !sharesAddress(t.through, i) {
		t.r.Doubt = cmp.Or(t.r.Doubt, fmt.Sprintf("Ingress %s has the address of Service %s, so its class is probably "+
			"not served behind Service %s", i.Name, own.Name, t.through.Name))
	}
}

// classTarget explains a connection to the port at which the proxy of a node listens for a class. It returns false for
// other ports.
func (u unserved) classTarget(n *model.Node) bool {
	plan, port := u.routes(""), u.r.Addr.Port()
	for _, class := range plan.Classes() {
		if at := plan.Targets(class); u.to.protocol != model.TCP || port != at.HTTP && port != at.HTTPS {
			continue
		}
		front := model.ClassService(class)
		if u.from.Kind == fromLAN {
			u.r.end(Refused, "the Ingress proxy of %s closes the connection: port %d is for the clients of Service %s", n.Name,
				port, front)
			u.r.advise("connect to the address of that Service")
			return true
		}
		u.r.end(Delivered, "the Ingress proxy of %s answers for class %s", n.Name, class)
		u.through = u.Snapshot.Service(front)
		u.followRequest()
		return true
	}
	return false
}

// class returns the class whose own address the connection has reached; empty for the shared address.
func (t *trace) class() string {
	if t.through == nil {
		return ""
	}
	return t.Snapshot.ClassBehind(t.through.Name)
}
