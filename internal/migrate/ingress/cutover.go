package ingress

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"minato/internal/gather/installation"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/source/kube"
)

// Cutover is the move of one address from ingress-nginx to installed pods of minato.
type Cutover struct {
	From   model.ObjectName // the workload of ingress-nginx
	Class  string           // --ingress-class of the pods
	Policy model.IngressPolicy
}

// Verdict lists the Ingresses that a Switch would harm, as NAMESPACE/NAME.
type Verdict struct {
	FailClosed []string // minato cannot give their protection
	Lost       []string // only ingress-nginx serves them
	Gained     []string // only minato does
	// NotRead names the objects that the Verdict takes to be in order.
	NotRead []string
}

// CheckCutover gives the verdict of Check for the settings that the pods really have.
func CheckCutover(ctx context.Context, client kube.API, move Cutover) (v Verdict, err error) {
	cluster, err := installation.FromCluster(ctx, client)
	if err != nil {
		return v, err
	}

	index := slices.IndexFunc(cluster.Controllers, func(c *installation.Controller) bool { return c.Name == move.From })
	if index < 0 {
		return v, fmt.Errorf("%s no longer runs ingress-nginx", move.From)
	}

	preview, err := cluster.Preview(ctx, move.Class, move.Policy)
	if err != nil {
		return v, err
	}

	s := replacement{Controller: cluster.Controllers[index], snapshot: preview.Snapshot, plan: route.New(preview.Snapshot)}
	for _, i := range cluster.Ingresses {
		switch servedToday := s.Ingresses[i.Name] != nil; {
		case s.takesOver(i) && s.failsClosed(i):
			v.FailClosed = append(v.FailClosed, i.Name.String())
		case servedToday && !s.serves(i) && (i.DefaultBackend == nil || !s.Flags.HasBool("disable-catch-all", true)):
			v.Lost = append(v.Lost, i.Name.String())
		case !servedToday && s.takesOver(i) && s.serves(i):
			v.Gained = append(v.Gained, i.Name.String())
		}
	}

	// Without these, a whole class could be closed or lost unnoticed.
	var needed []model.ObjectName
	for _, class := range move.Policy.TakenOverClasses() {
		name, _ := move.Policy.ClassConfigMap(class)
		needed = append(needed, name)
	}

	if preview.ConfigMapSearchError != "" || cluster.HasUnread("ingressclasses") ||
		cluster.HasUnread("ConfigMap", needed...) {
		return v, errors.New(cmp.Or(preview.ConfigMapSearchError, strings.Join(cluster.UnreadObjects(), "; ")))
	}

	v.NotRead = cluster.UnreadObjects()
	return v, nil
}
