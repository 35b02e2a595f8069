// Package lifecycle starts and ends the components of a process in the right order.
//
// Most components run until the process is to end. Those that serve clients, started by Serve, go on until another
// process serves these clients, if one takes over. Everything that was opened is closed afterwards, last first.
package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"minato/internal/sys/handover"
)

// Process is what runs in this process. Run and Serve may be called from any goroutine, until Finish.
type Process struct {
	ctx         context.Context // of what Run starts
	cancel      context.CancelCauseFunc
	servingCtx  context.Context // of what Serve starts
	stopServing context.CancelFunc
	sockets     *handover.Set
	log         *slog.Logger

	work, serving sync.WaitGroup
	closers       []func()
}

// New makes a Process that ends with ctx, or with the first component that ends by itself.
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

// Context ends when the process is to end.
func (p *Process) Context() context.Context { return p.ctx }

// Run runs f until the process is to end.
func (p *Process) Run(name string, f func(context.Context) error) {
	p.work.Go(func() { p.runComponent(p.ctx, name, f) })
}

// Serve is like Run for a component that serves clients. It must listen on sockets of the handover.Set only, because
// the next process has them at the same time.
func (p *Process) Serve(name string, f func(context.Context) error) {
	p.serving.Go(func() { p.runComponent(p.servingCtx, name, f) })
}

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

// OnClose adds a function that Finish calls.
func (p *Process) OnClose(f func()) { p.closers = append(p.closers, f) }

// Stop ends the process.
func (p *Process) Stop() { p.cancel(nil) }

// Err returns the error of the component that has ended the process, if one has.
func (p *Process) Err() error {
	if cause := context.Cause(p.ctx); !errors.Is(cause, context.Canceled) {
		return cause
	}
	return nil
}

// Shutdown waits for the end of the components, and then closes everything. Those that serve clients go on if another
// process takes over.
func (p *Process) Shutdown() {
	p.work.Wait()
	if !p.sockets.HasSuccessor() {
		p.serving.Wait()
	}
	for i := len(p.closers) - 1; i >= 0; i-- {
		p.closers[i]()
	}
}

// Wait returns when the process has ended, with the error of the component that ended it, if any. If a process comes to
// path to take over, this one gives up everything but its clients. It serves them, with what it knew last, until the
// next process is ready and released returns.
func (p *Process) Wait(path string, awaitRelease func()) error {
	handedOver, err := p.sockets.AwaitSuccessor(p.ctx, path, func() {
		p.Stop()
		p.Shutdown()
	}, func() {
		p.stopServing()
		awaitRelease()
	})
	if err != nil {
		p.log.Warn("handing over to another process failed", "error", err)
	}

	if handedOver {
		p.stopServing()
		p.serving.Wait()
		return nil
	}

	<-p.ctx.Done()
	p.Shutdown()
	return p.Err()
}
