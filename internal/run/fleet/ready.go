package fleet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/run/progress"
	"minato/internal/sys/busy"
	"minato/internal/sys/wake"
)

const (
	progressInterval      = 5 * time.Second  // how often AwaitReady prints what it is waiting for
	readyTimeout          = 2 * time.Minute  // AwaitReady fails if nodes make no progress toward Ready for this long
	componentErrorTimeout = 30 * time.Second // AwaitReady waits this long for component errors to clear
)

// ErrNotReady means that the nodes did not become Ready in time.
var ErrNotReady = fmt.Errorf("not ready after %v", readyTimeout)

// AwaitReady waits until every running node is Ready and its components have applied their first snapshot. A persistent
// component error is printed but not returned, because other Services still work.
func (f *Fleet) AwaitReady(ctx context.Context, p *progress.Reporter) error {
	reporting, stop := context.WithCancel(ctx)
	reported := make(chan struct{})
	go func() {
		defer close(reported)
		for wake.Sleep(reporting, progressInterval) == nil {
			p.Printf("  waiting for %s", f.describePending())
		}
	}()
	defer func() {
		stop()
		<-reported
	}()

	waitCtx, cancel := busy.WithTimeout(ctx, readyTimeout, os.Getpid())
	defer cancel()

	// Wait until the kubelets have registered. Until then, a Node's status may be left from a previous run.
	for _, n := range f.Nodes {
		if n.currentCondition() != conditionRunning {
			continue
		}
		select {
		case <-waitCtx.Done():
			return f.notReadyError(waitCtx)
		case <-n.Kubelet.Registered():
		}
	}

	_, err := f.awaitSnapshot(waitCtx, f.describePending(), func(*model.Snapshot) bool {
		return len(f.describeUnreadyNodes()) == 0
	})
	if err != nil {
		return f.notReadyError(waitCtx)
	}

	// Wait until each component has reported, and then give its errors time to clear. A timeout of the first wait can be
	// ignored, because the message below also lists the components that have not reported.
	_ = f.AwaitApplied(waitCtx)
	waitCtx, cancel = context.WithTimeout(ctx, componentErrorTimeout)
	defer cancel()

	err = f.cfg.Board.Wait(waitCtx,
		f.allComponentsSatisfy(func(e status.Entry) bool { return e.AppliedRevision > 0 && e.Error == "" }))
	if err != nil && ctx.Err() == nil {
		p.Printf("  some components have errors (see `minato status`): %s", f.describePending())
		return nil
	}
	return err
}

func (f *Fleet) notReadyError(ctx context.Context) error {
	err := context.Cause(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("%w: %s", ErrNotReady, f.describePending())
	}
	return err
}

// isReady reports whether the node's Node object is Ready.
func (f *Fleet) isReady(n *Node) bool {
	apiNode := f.source.Current().NodeByName(n.Name)
	return apiNode != nil && apiNode.Ready
}

func (f *Fleet) describeUnreadyNodes() (pending []string) {
	for _, n := range f.Nodes {
		if n.currentCondition() == conditionRunning && !f.isReady(n) {
			pending = append(pending, "node "+n.Name+" to be Ready")
		}
	}
	return pending
}

// describePending lists what AwaitReady is waiting for: nodes that are not Ready, components that fail or have not
// reported yet, and any problems on the status board.
func (f *Fleet) describePending() string {
	pending := f.describeUnreadyNodes()
	for _, e := range f.cfg.Board.Entries() {
		switch {
		case e.Node == "" || f.IsFrozen(e.Node): // AwaitReady ignores cluster-wide components and frozen nodes
		case e.Error != "":
			pending = append(pending, fmt.Sprintf("%s of node %s: %s", e.Component, e.Node, e.Error))
		case e.AppliedRevision == 0:
			pending = append(pending, fmt.Sprintf("%s of node %s", e.Component, e.Node))
		}
	}

	for _, finding := range f.cfg.Board.Findings() {
		if finding.Broken {
			pending = append(pending, finding.Subsystem+": "+finding.Text)
		}
	}

	if len(pending) == 0 {
		return "the data path"
	}
	return strings.Join(pending, "; ")
}
