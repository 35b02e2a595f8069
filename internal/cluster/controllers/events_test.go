package controllers

import (
	"reflect"
	"testing"

	"k8s.io/kubernetes/pkg/controller/cronjob"
	"k8s.io/kubernetes/pkg/controller/daemon"
	"k8s.io/kubernetes/pkg/controller/deployment"
	"k8s.io/kubernetes/pkg/controller/endpoint"
	"k8s.io/kubernetes/pkg/controller/endpointslice"
	"k8s.io/kubernetes/pkg/controller/endpointslicemirroring"
	"k8s.io/kubernetes/pkg/controller/job"
	"k8s.io/kubernetes/pkg/controller/replicaset"
	"k8s.io/kubernetes/pkg/controller/replication"
	"k8s.io/kubernetes/pkg/controller/statefulset"
)

func TestControllersCanForgetTheirEvents(t *testing.T) {
	for name, changed := range map[string]bool{
		"cronjob":                isChanged[cronjob.ControllerV2](t),
		"daemon":                 isChanged[daemon.DaemonSetsController](t),
		"deployment":             isChanged[deployment.DeploymentController](t),
		"endpoint":               isChanged[endpoint.Controller](t),
		"endpointslice":          isChanged[endpointslice.Controller](t),
		"endpointslicemirroring": isChanged[endpointslicemirroring.Controller](t),
		"job":                    isChanged[job.Controller](t),
		"replicaset":             isChanged[replicaset.ReplicaSetController](t),
		"replication":            isChanged[replication.ReplicationManager](t),
		"statefulset":            isChanged[statefulset.StatefulSetController](t),
	} {
		if !changed {
			t.Errorf("upstream's controller %s has other fields", name)
		}
	}
}

func isChanged[C any](t *testing.T) bool {
	forgetEvents[C](t.Context(), nil) // as after a constructor's error
	controller := new(C)
	forgetEvents(t.Context(), controller)
	return !reflect.ValueOf(controller).Elem().IsZero()
}
