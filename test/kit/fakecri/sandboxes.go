package fakecri

import (
	"context"
	"maps"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

type sandbox struct {
	config    *cri.PodSandboxConfig
	ready     bool
	createdAt time.Time
}

func (s *sandbox) criState() cri.PodSandboxState {
	if s.ready {
		return cri.PodSandboxState_SANDBOX_READY
	}
	return cri.PodSandboxState_SANDBOX_NOTREADY
}

// RunPodSandbox creates a sandbox with the address 10.0.0.1.
func (r *Runtime) RunPodSandbox(_ context.Context, config *cri.PodSandboxConfig, _ string) (id string, err error) {
	err = r.runCall("RunPodSandbox", func() error {
		for _, s := range r.sandboxes {
			if s.config.Metadata.Uid != config.Metadata.Uid {
				continue
			}
			if s.ready {
				panic("a second sandbox beside a ready one of pod " + config.Metadata.Name)
			}
			if s.config.Metadata.Attempt == config.Metadata.Attempt {
				return status.Errorf(codes.Unknown, "failed to reserve sandbox name of pod %s", config.Metadata.Name)
			}
		}

		id = r.newID("sandbox")
		r.sandboxes[id] = &sandbox{config: config, ready: true, createdAt: r.creationTime()}
		return nil
	})
	return id, err
}

// StopPodSandbox stops a sandbox and its containers.
func (r *Runtime) StopPodSandbox(_ context.Context, id string) error {
	return r.runCall("StopPodSandbox", func() error {
		if s := r.sandboxes[id]; s != nil {
			s.ready = false
		}
		for _, c := range r.containers {
			if c.sandboxID == id && c.state == cri.ContainerState_CONTAINER_RUNNING {
				r.markExited(c, 137)
			}
		}
		return nil
	})
}

// RemovePodSandbox removes a sandbox that was stopped.
func (r *Runtime) RemovePodSandbox(_ context.Context, id string) error {
	return r.runCall("RemovePodSandbox", func() error {
		if s := r.sandboxes[id]; s != nil && s.ready {
			panic("removing a ready sandbox")
		}
		delete(r.sandboxes, id)
		maps.DeleteFunc(r.containers, func(_ string, c *container) bool { return c.sandboxID == id })
		return nil
	})
}

// PodSandboxStatus returns the status of a sandbox.
func (r *Runtime) PodSandboxStatus(_ context.Context, id string, _ bool) (response *cri.PodSandboxStatusResponse,
	err error) {
	err = r.runCall("PodSandboxStatus", func() error {
		s := r.sandboxes[id]
		if s == nil {
			return notFoundError("sandbox", id)
		}

		response = &cri.PodSandboxStatusResponse{Status: &cri.PodSandboxStatus{
			Id:          id,
			Metadata:    s.config.Metadata,
			State:       s.criState(),
			CreatedAt:   s.createdAt.UnixNano(),
			Network:     &cri.PodSandboxNetworkStatus{Ip: "10.0.0.1"},
			Labels:      s.config.Labels,
			Annotations: s.config.Annotations,
			Linux: &cri.LinuxPodSandboxStatus{
				Namespaces: &cri.Namespace{Options: s.config.Linux.SecurityContext.NamespaceOptions}},
		}}
		return nil
	})
	return response, err
}

// ListPodSandbox returns the sandboxes that match the filter's label selector.
func (r *Runtime) ListPodSandbox(_ context.Context, filter *cri.PodSandboxFilter) (list []*cri.PodSandbox, err error) {
	err = r.runCall("ListPodSandbox", func() error {
		for id, s := range r.sandboxes {
			if matchesSelector(filter.GetLabelSelector(), s.config.Labels) {
				list = append(list, &cri.PodSandbox{
					Id:        id,
					Metadata:  s.config.Metadata,
					State:     s.criState(),
					CreatedAt: s.createdAt.UnixNano(),
					Labels:    s.config.Labels,
				})
			}
		}
		return nil
	})
	return list, err
}
