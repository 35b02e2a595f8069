package controllers

import (
	"testing"

	"k8s.io/kubernetes/pkg/controller/cronjob"
	"k8s.io/kubernetes/pkg/controller/daemon"
	"k8s.io/kubernetes/pkg/controller/deployment"
	"k8s.io/kubernetes/pkg/controller/endpoint"
	"k8s.io/kubernetes/pkg/controller/endpointslice"
	"k8s.io/kubernetes/pkg/controller/endpointslicemirroring"
	"k8s.io/kubernetes/pkg/controller/job"
	"k8s.io/kubernetes/pkg/controller/replicaset"
	"k8s.io/kubernetes/pkg/controller/statefulset"
)

func TestControllersCanForgetTheirEvents(t *testing.T) {
	ctx := t.Context()
	for name, found := range map[string]bool{
		"cronjob":                forgetEvents(ctx, new(cronjob.ControllerV2)),
		"daemon":                 forgetEvents(ctx, new(daemon.DaemonSetsController)),
		"deployment":             forgetEvents(ctx, new(deployment.DeploymentController)),
		"endpoint":               forgetEvents(ctx, new(endpoint.Controller)),
		"endpointslice":          forgetEvents(ctx, new(endpointslice.Controller)),
		"endpointslicemirroring": forgetEvents(ctx, new(endpointslicemirroring.Controller)),
		"job":                    forgetEvents(ctx, new(job.Controller)),
		"replicaset":             forgetEvents(ctx, new(replicaset.ReplicaSetController)),
		"statefulset":            forgetEvents(ctx, new(statefulset.StatefulSetController)),
	} {
		if !found {
			t.Errorf("upstream's controller %s has other fields", name)
		}
	}
	if forgetEvents[job.Controller](ctx, nil) {
		t.Error("a controller whose constructor has failed was changed")
	}
}
