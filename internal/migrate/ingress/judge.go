package ingress

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/source/installation"
	"minato/internal/source/kube"
)

// Switch is the move of one address from ingress-nginx to installed pods of minato.
type Switch struct {
	From   model.ObjectName // the workload of ingress-nginx
	Class  string           // --ingress-class of the pods
	Policy model.IngressPolicy
}

// Verdict lists the Ingresses that a Switch would harm, as NAMESPACE/NAME.
type Verdict struct {
	Closed []string // minato cannot give their protection
	Lost   []string // only ingress-nginx serves them
	Gained []string // only minato does
	// NotRead names the objects that the Verdict takes to be in order.
	NotRead []string
}

// Judge gives the verdict of Check for the settings that the pods really have.
func Judge(ctx context.Context, client kube.API, move Switch) (v Verdict, err error) {
	cluster, err := installation.Read(ctx, client)
	if err != nil {
		return v, err
	}
	at := slices.IndexFunc(cluster.Controllers, func(c *installation.Controller) bool { return c.Name == move.From })
	if at < 0 {
		return v, fmt.Errorf("%s no longer runs ingress-nginx", move.From)
	}
	preview, err := cluster.Preview(ctx, move.Class, move.Policy)
	if err != nil {
		return v, err
	}
	s := successor{Controller: cluster.Controllers[at], snapshot: preview.Snapshot, plan: route.New(preview.Snapshot)}
	for _, i := range cluster.Ingresses {
		switch today := s.Ingresses[i.Name] != nil; {
		case s.takes(i) && s.closes(i):
			v.Closed = append(v.Closed, i.Name.String())
		case today && !s.serves(i) && (i.Default == nil || !s.Flags.Is("disable-catch-all", true)):
			v.Lost = append(v.Lost, i.Name.String())
		case !today && s.takes(i) && s.serves(i):
			v.Gained = append(v.Gained, i.Name.String())
		}
	}
	// Without these, a whole class could be closed or lost unnoticed.
	var needed []model.ObjectName
	for _, class := range move.Policy.TakenOver() {
		name, _ := move.Policy.ConfigMapOf(class)
		needed = append(needed, name)
	}
	if preview.SearchRefused != "" || cluster.Lacks("ingressclasses") || cluster.Lacks("ConfigMap", needed...) {
		return v, errors.New(cmp.Or(preview.SearchRefused, strings.Join(cluster.NotRead(), "; ")))
	}
	v.NotRead = cluster.NotRead()
	return v, nil
}
