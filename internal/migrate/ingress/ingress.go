// Package ingress judges a take-over from ingress-nginx. It plans the routes as minato's pods would, and compares them
// with what each installation serves. Check chooses the settings of these pods, and Judge takes those of installed
// ones. It only reads.
package ingress

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"minato/internal/gather/installation"
	"minato/internal/gather/manifest"
	"minato/internal/model"
	"minato/internal/source/kube"
)

// Migration says how minato would serve the Ingresses of a cluster if it were installed with Values.
type Migration struct {
	Ingresses   []IngressCheck    `json:"ingresses"` // in the order of their names
	Controllers []ControllerCheck `json:"controllers"`
	Values      Values            `json:"values"`
	UpFlags     []string          `json:"upFlags"`           // the arguments of `minato up` that mean the same as Values
	UpSteps     []string          `json:"upSteps,omitempty"` // lines of a shell script that must run before `minato up`
	Notes       []string          `json:"notes"`
	NotRead     []string          `json:"notRead,omitempty"` // objects that the results take to be in order
	Errors      []string          `json:"errors,omitempty"`  // of manifests; their objects are missing from the results
	// OtherValues names the alternatives in the manifests that need other Values.
	OtherValues []string `json:"otherValues,omitempty"`
}

// IngressCheck is the result for one Ingress.
type IngressCheck struct {
	Ingress  string   `json:"ingress"` // "namespace/name"
	Class    string   `json:"class"`
	Root     string   `json:"root,omitempty"`     // only if the manifests have alternatives
	Result   string   `json:"result"`             // Works, Differs or Closed
	Problems []string `json:"problems,omitempty"` // what will be different, why it is closed, and hints
}

// The results. A closed Ingress answers all requests for some of its paths with error 503.
const (
	Works   = "works"
	Differs = "differs"
	Closed  = "closed"
)

// results go from the best one to the worst one.
var results = []string{Works, Differs, Closed}

// add records a problem, and makes the result at least as bad as the given one.
func (c *IngressCheck) add(result, problem string) {
	if slices.Index(results, result) > slices.Index(results, c.Result) {
		c.Result = result
	}
	if problem != "" && !slices.Contains(c.Problems, problem) {
		c.Problems = append(c.Problems, problem)
	}
}

// IsLossless reports whether every Ingress works, and no installation has a difference.
func (m Migration) IsLossless() bool {
	return !slices.ContainsFunc(m.Ingresses, func(c IngressCheck) bool { return c.Result != Works }) &&
		!slices.ContainsFunc(m.Controllers, func(c ControllerCheck) bool { return len(c.Differences) > 0 })
}

// Check checks the Ingresses of a cluster. policy has flags that the user has chosen for minato.
func Check(ctx context.Context, client kube.API, policy model.IngressPolicy) (Migration, error) {
	cluster, err := installation.FromCluster(ctx, client)
	if err != nil {
		return Migration{}, err
	}
	return migrator{Cluster: cluster, chosen: policy}.check(ctx)
}

type migrator struct {
	*installation.Cluster
	chosen model.IngressPolicy // by the user
	files  *manifest.Set       // nil for a cluster
}

func (m migrator) check(ctx context.Context) (Migration, error) {
	out := Migration{Ingresses: []IngressCheck{}, Controllers: []ControllerCheck{}, Notes: []string{}}
	var all []*successor
	for _, c := range m.Controllers {
		s, err := m.succeed(ctx, c)
		if err != nil {
			return Migration{}, err
		}
		all = append(all, s)
		if len(c.Classes) > 0 && len(s.snapshot.TakenOverConfigs) > 0 { // otherwise its class is minato's own
			out.Controllers = append(out.Controllers, s.check(out.Values.add(s)))
		}
	}

	out.UpFlags, out.Notes, out.UpSteps = upFlags(all)
	others := map[string]bool{}
	for _, i := range m.Ingresses {
		c := m.checkIngress(i, all)
		if c.Result != "" {
			out.Ingresses = append(out.Ingresses, c)
		} else {
			others[cmp.Or(i.SpecClassName, i.Class)] = true
		}
	}

	for _, class := range slices.Sorted(maps.Keys(others)) {
		out.Notes = append(out.Notes, fmt.Sprintf("the Ingresses of class %q are not listed, and stay with %s",
			class, m.ClassController(class)))
	}

	out.NotRead = m.UnreadObjects()
	return out, nil
}

// checkIngress compares the addresses at which an Ingress is served today with those at which minato would serve it.
// There is no result for an Ingress that stays with another program.
func (m migrator) checkIngress(i *model.Ingress, all []*successor) IngressCheck {
	c := IngressCheck{Ingress: i.Name.String(), Class: i.Class}
	for _, s := range all {
		switch {
		case s.Ingresses[i.Name] == nil:
			if s.serves(i) && !s.closes(i) {
				c.add(Differs, fmt.Sprintf("minato would serve it in place of %s, which does not; give it the same class in "+
					"spec.ingressClassName and in the annotation kubernetes.io/ingress.class", s.title()))
			}
		case len(s.Classes) == 0:
			c.add(Differs, s.title()+" serves it, but has no class that minato could take over; give both an IngressClass")
		case !s.serves(i) && i.Class != "" && !slices.Contains(s.Classes, i.Class):
			c.add(Differs, fmt.Sprintf("%s serves it, but minato reads the annotation kubernetes.io/ingress.class as the name "+
				"of an IngressClass; remove the annotation, and set spec.ingressClassName to %s", s.title(),
				s.mainClass()))
		default:
			m.addFindings(&c, i, s)
		}
	}

	class := cmp.Or(i.SpecClassName, i.Class)
	switch controller := m.ClassController(class); {
	case c.Result != "":
	case class == "":
		c.add(Differs, "minato does not serve an Ingress without a class; set spec.ingressClassName "+
			"(a default IngressClass applies only to Ingresses that are created later)")
	case slices.ContainsFunc(all, func(s *successor) bool { return s.skipsNamespace(class, i.Name.Namespace) }):
		c.add(Works, "like ingress-nginx, minato does not serve it, because of the flag --watch-namespace")
	case controller == "" || strings.Contains(controller, "ingress-nginx"):
		c.add(Differs, fmt.Sprintf("no ingress-nginx was found that serves class %q, so the values leave it out; "+
			"choose another class, or check this one together with its controller", class))
	}
	return c
}

// addFindings adds the problems that the pods of a successor would report for an Ingress.
func (m migrator) addFindings(c *IngressCheck, i *model.Ingress, s *successor) {
	c.add(Works, "")
	if s.closes(i) {
		c.add(Closed, "")
	}
	if s.unread != "" {
		c.add(Differs,
			"the ConfigMap of ingress-nginx may restrict or block access to this Ingress, but it was not read: "+s.unread)
	}
	if f, has := s.shared[i.Name]; has {
		c.add(Differs, f.Text)
	}

	for _, f := range s.plan.Findings(i.Name) {
		switch {
		case c.Result != Closed && f.Code == model.BackendMissing && m.files != nil &&
			m.files.Unrendered.ExplainMissingService(f.Cause.Namespace, f.Cause.Name).Text != "":
			m.MarkUnread(f.Cause.Kind, f.Cause.ObjectName, installation.ReasonNotInFiles)
		case f.Shared:
			c.add(Works, f.Text)
		default:
			c.add(Differs, f.Text)
		}
	}
}
