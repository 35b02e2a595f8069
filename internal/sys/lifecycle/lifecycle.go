// Package lifecycle starts and stops the components of a process in the right order.
//
// Components started with Run stop as soon as the process begins to shut down. Components started with Serve handle
// clients, and keep running during a handover until the new process serves those clients. Functions registered with
// OnClose run in reverse order.
package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"minato/internal/sys/handover"
)

// Process supervises the components of this process. Run and Serve may be called from any goroutine until Shutdown.
type Process struct {
	ctx         context.Context // passed to components started with Run
	cancel      context.CancelCauseFunc
	servingCtx  context.Context // passed to components started with Serve
	stopServing context.CancelFunc
	sockets     *handover.Set
	log         *slog.Logger

	runGroup, serveGroup sync.WaitGroup
	closers              []func()
}

// New returns a Process that stops when ctx is done, or when any component returns early.
func New(ctx context.Context, sockets *handover.Set, log *slog.Logger) *Process {
	p := &Process{sockets: sockets, log: log}
	p.ctx, p.cancel = context.WithCancelCause(ctx)
	p.servingCtx, p.stopServing = context.WithCancel(context.WithoutCancel(ctx))
	context.AfterFunc(p.ctx, func() {
		if !sockets.HasSuccessor() {
			p.stopServing()
		}
	})
	return p
}

// Context returns a context that is canceled when the process begins to shut down.
func (p *Process) Context() context.Context { return p.ctx }

// Run starts f in a goroutine. Its context is canceled when the process begins to shut down.
func (p *Process) Run(name string, f func(context.Context) error) {
	p.runGroup.Go(func() { p.runComponent(p.ctx, name, f) })
}

// Serve is like Run, but keeps f running during a handover. f must listen only on sockets from the handover.Set,
// because the next process uses them at the same time.
func (p *Process) Serve(name string, f func(context.Context) error) {
	p.serveGroup.Go(func() { p.runComponent(p.servingCtx, name, f) })
}

// runComponent runs f, and stops the process if f returns before ctx is done.
func (p *Process) runComponent(ctx context.Context, name string, f func(context.Context) error) {
	err := f(ctx)
	if ctx.Err() == nil {
		if err == nil {
			err = errors.New("ended by itself")
		}
		p.cancel(fmt.Errorf("%s: %w", name, err))
	} else if err != nil && !errors.Is(err, context.Canceled) {
		p.log.Warn("a component ended with an error", "component", name, "error", err)
	}
}

// OnClose registers a cleanup function for Shutdown to call.
func (p *Process) OnClose(f func()) { p.closers = append(p.closers, f) }

// Stop tells the components to stop, without waiting for them.
func (p *Process) Stop() { p.cancel(nil) }

// Err returns the error of the component that stopped the process, or nil if none did.
func (p *Process) Err() error {
	if cause := context.Cause(p.ctx); !errors.Is(cause, context.Canceled) {
		return cause
	}
	return nil
}

// Shutdown waits for the components to return, and then calls the cleanup functions. During a handover, it does not
// wait for components started with Serve.
func (p *Process) Shutdown() {
	p.runGroup.Wait()
	if !p.sockets.HasSuccessor() {
		p.serveGroup.Wait()
	}
	for i := len(p.closers) - 1; i >= 0; i-- {
		p.closers[i]()
	}
}

// Wait blocks until the process has stopped, and returns the error of the component that stopped it, if any.
//
// If a new process connects to the handover socket at path, only the components started with Serve keep running. They
// are stopped once the new process is ready, and awaitRelease is then called to wait for their sockets to close.
func (p *Process) Wait(path string, awaitRelease func()) error {
	stopWork := func() {
		p.Stop()
		p.Shutdown()
	}
	releaseClients := func() {
		p.stopServing()
		awaitRelease()
	}

	handedOver, err := p.sockets.AwaitSuccessor(p.ctx, path, stopWork, releaseClients)
	if err != nil {
		p.log.Warn("handing over to another process failed", "error", err)
	}

	if handedOver {
		p.stopServing()
		p.serveGroup.Wait()
		return nil
	}

	// There was no handover, so this is an ordinary shutdown.
	<-p.ctx.Done()
	p.Shutdown()
	return p.Err()
}
