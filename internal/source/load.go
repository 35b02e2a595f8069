package source

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"minato/internal/model"
)

// LoadOptions say what Load reads, and with which settings.
type LoadOptions struct {
	Components    Components
	Restrictions  AdminRestrictions
	LoadBalancing LoadBalancerDefaults
	// SkipSecrets omits all Secrets, and takes the passwords of BGP peers for granted.
	SkipSecrets bool
	// Omit selects further Inputs that are not requested. It may be nil.
	Omit func(Input) bool
	// EditBatch may change the lists and the settings before they are joined for the first time. It may be nil.
	EditBatch func(*Batch)
}

// maxConcurrentRequests limits those at the same time, because the Secrets of all Ingresses are asked for at once.
const maxConcurrentRequests = 16

// Load reads the Inputs of some jobs, then the objects that these name, until none is missing. Objects that cannot be
// seen count as absent, or get the stand-in of their Input; the caller decides whether that is an error.
func Load(ctx context.Context, r Reader, o LoadOptions) (s *model.Snapshot, unread []*UnreadableError, err error) {
	b := NewBuilder()
	inputs := Inputs(o.Components, o.Restrictions, o.LoadBalancing)
	b.Update(func(b *Batch) {
		b.Restrictions = o.Restrictions
		b.LoadBalancing = o.LoadBalancing
		b.AssumeBGPSecrets = o.SkipSecrets
	})

	for i, in := range inputs {
		inputs[i].Omitted = in.Omitted || (o.SkipSecrets && in.IsOneOf(SecretKind)) || (o.Omit != nil && o.Omit(in))
	}

	asked := map[readRequest]bool{}
	for last, amend := b.Current(), o.EditBatch; ; amend = nil {
		due := pendingRequests(inputs, asked, last, b.Current())
		last = b.Current()
		if len(due) == 0 {
			break
		}

		results := readAll(ctx, r, due)
		for _, result := range results {
			if u, ok := errors.AsType[*UnreadableError](result.err); ok {
				unread = append(unread, u)
			} else if result.err != nil {
				return nil, nil, result.query().WrapError(result.input.Kind, result.err)
			}
		}

		b.Update(func(b *Batch) {
			for _, result := range results {
				result.input.StoreResponse(b, result.name, result.objects, result.err)
			}
			if amend != nil {
				amend(b)
			}
		})
	}

	if o.Restrictions.TakeOverAll { // such a reader has no settings that name the Service
		agents := FindAgentService(b.Current())
		b.Update(func(b *Batch) { b.Restrictions.AgentService = agents })
	}
	return b.Current(), unread, nil
}

// readRequest is one request to a Reader.
type readRequest struct {
	input *Input
	name  model.ObjectName // zero: the whole list
}

func (r readRequest) query() Query { return cmp.Or(QueryByName(r.name), r.input.Query) }

// pendingRequests returns those that are needed by now and were not asked before, and adds them to asked.
func pendingRequests(inputs []Input, asked map[readRequest]bool, last, next *model.Snapshot) (due []readRequest) {
	for i, in := range inputs {
		names := []model.ObjectName{{}}
		switch {
		case in.Omitted:
		case in.DiffRefs != nil:
			names, _ = in.DiffRefs(last, next)
			names = append(names, in.StaticRefs...)
		case in.StartSignal != nil:
			select {
			case <-in.StartSignal:
			default:
				continue
			}
		}

		for _, name := range names {
			if l := (readRequest{&inputs[i], name}); !asked[l] {
				asked[l], due = true, append(due, l)
			}
		}
	}
	return due
}

// readResult is the answer to a lookup. Objects are converted on arrival, so a large list is never in memory as a whole.
type readResult struct {
	readRequest
	objects []Converted
	err     error
}

func readAll(ctx context.Context, r Reader, all []readRequest) []readResult {
	results := make([]readResult, len(all))
	turns := make(chan struct{}, maxConcurrentRequests)
	var running sync.WaitGroup
	var failed atomic.Bool // then no other result is used
	for i, l := range all {
		to := &results[i]
		to.readRequest = l
		if l.input.Omitted || failed.Load() {
			continue
		}
		turns <- struct{}{}
		running.Go(func() {
			to.err = r.Each(ctx, l.input.Kind, l.query(), func(o Object) { to.objects = append(to.objects, l.input.Convert(o)) })
			if to.err != nil && !IsUnreadable(to.err) {
				failed.Store(true)
			}
			<-turns
		})
	}

	running.Wait()
	return results
}
