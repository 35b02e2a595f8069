//go:build linux

package server

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

var errAttached = errors.New("attached")

func (f *fixed) Attach(context.Context, *cri.AttachRequest) (*cri.AttachResponse, error) {
	return nil, errAttached
}

func TestInputWaitsForTheStartOfItsContainer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		f := &fixed{status: cri.ContainerStatus{State: cri.ContainerState_CONTAINER_RUNNING}, starts: start.Add(time.Second)}
		err := stdinOnceAttacher{Server: Server{Runtime: f}, container: &cri.Container{}}.forwardStdin(t.Context(),
			strings.NewReader("x"))
		if took := time.Since(start); !errors.Is(err, errAttached) || took < time.Second {
			t.Errorf("after %v: %v", took, err)
		}
	})
}
