// Package ingress checks a migration from ingress-nginx. It plans the routes as minato's pods would, and compares them
// with what each installation serves today. Check chooses the settings for these pods, and CheckCutover uses the
// settings of pods that are already installed. The package never writes to the cluster.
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
	Ingresses     []IngressCheck    `json:"ingresses"` // sorted by name
	Controllers   []ControllerCheck `json:"controllers"`
	Values        Values            `json:"values"`
	MinatoUpFlags []string          `json:"upFlags"`           // the `minato up` flags that are equivalent to Values
	SetupScript   []string          `json:"upSteps,omitempty"` // lines of a shell script that must run before `minato up`
	Notes         []string          `json:"notes"`
	UnreadObjects []string          `json:"notRead,omitempty"` // unreadable objects that are assumed to be fine
	Errors        []string          `json:"errors,omitempty"`  // errors in manifests, whose objects were not checked
	// RootsWithOtherValues names the manifest roots, such as other Kustomize overlays, that need different Helm values.
	RootsWithOtherValues []string `json:"otherValues,omitempty"`
}

// IngressCheck is the result for one Ingress.
type IngressCheck struct {
	Ingress      string   `json:"ingress"` // "namespace/name"
	Class        string   `json:"class"`
	ManifestRoot string   `json:"root,omitempty"`     // its Kustomize overlay or other root, if there are several
	Result       string   `json:"result"`             // Works, Differs or Closed
	Problems     []string `json:"problems,omitempty"` // differences, reasons for failing closed, and hints
}

// The values of IngressCheck.Result. Closed means that the Ingress fails closed: some of its paths always return 503.
const (
	Works   = "works"
	Differs = "differs"
	Closed  = "closed"
)

var resultsBestToWorst = []string{Works, Differs, Closed}

// addProblem adds a problem text, unless it is empty. It also sets c.Result to result if that is worse.
func (c *IngressCheck) addProblem(result, problem string) {
	if slices.Index(resultsBestToWorst, result) > slices.Index(resultsBestToWorst, c.Result) {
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

// Check reports how minato would serve the Ingresses of a cluster. policy holds the flags that the user has chosen for
// minato.
func Check(ctx context.Context, client kube.API, policy model.IngressPolicy) (Migration, error) {
	cluster, err := installation.FromCluster(ctx, client)
	if err != nil {
		return Migration{}, err
	}
	return migrator{Cluster: cluster, userPolicy: policy}.check(ctx)
}

// migrator computes the Migration of one cluster or one set of manifests.
type migrator struct {
	*installation.Cluster
	userPolicy model.IngressPolicy
	manifests  *manifest.Set // nil for a live cluster
}

// check plans a replacement for each installation of ingress-nginx, and checks every Ingress against these plans.
func (m migrator) check(ctx context.Context) (Migration, error) {
	migration := Migration{Ingresses: []IngressCheck{}, Controllers: []ControllerCheck{}, Notes: []string{}}
	var replacements []*replacement
	for _, c := range m.Controllers {
		rp, err := m.planReplacement(ctx, c)
		if err != nil {
			return Migration{}, err
		}
		replacements = append(replacements, rp)
		if len(c.Classes) > 0 && len(rp.snapshot.TakenOverConfigs) > 0 { // skip a controller with no class to take over
			key := migration.Values.addClass(rp)
			migration.Controllers = append(migration.Controllers, rp.compareWithController(key))
		}
	}

	migration.MinatoUpFlags, migration.Notes, migration.SetupScript = minatoUpFlags(replacements)
	otherClasses := map[string]bool{}
	for _, i := range m.Ingresses {
		c := m.checkIngress(i, replacements)
		// An empty result means that the Ingress stays with another controller.
		if c.Result != "" {
			migration.Ingresses = append(migration.Ingresses, c)
		} else {
			otherClasses[cmp.Or(i.SpecClassName, i.Class)] = true
		}
	}

	for _, class := range slices.Sorted(maps.Keys(otherClasses)) {
		migration.Notes = append(migration.Notes, fmt.Sprintf("the Ingresses of class %q are not listed, and stay with %s",
			class, m.ClassController(class)))
	}

	migration.UnreadObjects = m.UnreadObjects()
	return migration, nil
}

// checkIngress compares how an Ingress is served today with how minato would serve it. Result is empty if the Ingress
// stays with another controller.
func (m migrator) checkIngress(i *model.Ingress, replacements []*replacement) IngressCheck {
	c := IngressCheck{Ingress: i.Name.String(), Class: i.Class}
	for _, rp := range replacements {
		switch {
		// This ingress-nginx does not serve the Ingress, so its replacement should not either.
		case rp.Ingresses[i.Name] == nil:
			if rp.serves(i) && !rp.failsClosed(i) {
				c.addProblem(Differs,
					fmt.Sprintf("minato would serve it in place of %s, which does not; give it the same class in "+
						"spec.ingressClassName and in the annotation kubernetes.io/ingress.class", rp.displayName()))
			}
		case len(rp.Classes) == 0:
			c.addProblem(Differs,
				rp.displayName()+" serves it, but has no class that minato could take over; give both an IngressClass")
		case !rp.serves(i) && i.Class != "" && !slices.Contains(rp.Classes, i.Class):
			c.addProblem(Differs,
				fmt.Sprintf("%s serves it, but minato reads the annotation kubernetes.io/ingress.class as the name "+
					"of an IngressClass; remove the annotation, and set spec.ingressClassName to %s", rp.displayName(),
					rp.mainClass()))
		default:
			m.addFindings(&c, i, rp)
		}
	}

	// If no replacement has given a result, find out why the Ingress is not served.
	class := cmp.Or(i.SpecClassName, i.Class)
	controller := m.ClassController(class)
	switch {
	case c.Result != "":
	case class == "":
		c.addProblem(Differs, "minato does not serve an Ingress without a class; set spec.ingressClassName "+
			"(a default IngressClass applies only to Ingresses that are created later)")
	case slices.ContainsFunc(replacements, func(rp *replacement) bool {
		return rp.skipsNamespace(class, i.Name.Namespace)
	}):
		c.addProblem(Works, "like ingress-nginx, minato does not serve it, because of the flag --watch-namespace")
	case controller == "" || strings.Contains(controller, "ingress-nginx"):
		c.addProblem(Differs, fmt.Sprintf("no ingress-nginx was found that serves class %q, so the values leave it out; "+
			"choose another class, or check this one together with its controller", class))
	}
	return c
}

// addFindings adds the problems that the pods of a replacement would report for an Ingress.
func (m migrator) addFindings(c *IngressCheck, i *model.Ingress, rp *replacement) {
	// Start from Works. Later problems can only make the result worse.
	c.addProblem(Works, "")
	if rp.failsClosed(i) {
		c.addProblem(Closed, "")
	}
	if rp.configMapUnreadReason != "" {
		c.addProblem(Differs,
			"the ConfigMap of ingress-nginx may restrict or block access to this Ingress, but it was not read: "+
				rp.configMapUnreadReason)
	}
	if f, has := rp.sharedBackendFindings[i.Name]; has {
		c.addProblem(Differs, f.Text)
	}

	for _, f := range rp.plan.Findings(i.Name) {
		switch {
		// The Service may come from a part of the manifests that was not rendered, so list it as unread.
		case c.Result != Closed && m.isAboutUnrenderedService(f):
			m.MarkUnread(f.Cause.Kind, f.Cause.ObjectName, installation.ReasonNotInFiles)
		case f.AlsoInReplaced:
			c.addProblem(Works, f.Text)
		default:
			c.addProblem(Differs, f.Text)
		}
	}
}

// isAboutUnrenderedService reports whether f is about a missing Service that may come from manifests that could not be
// rendered, such as a HelmRelease.
func (m migrator) isAboutUnrenderedService(f model.Finding) bool {
	if f.Code != model.BackendMissing || m.manifests == nil {
		return false
	}
	return m.manifests.Unrendered.ExplainMissingService(f.Cause.Namespace, f.Cause.Name).Text != ""
}
