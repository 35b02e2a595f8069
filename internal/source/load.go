package source

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"minato/internal/model"
)

// LoadOptions configures which objects Load reads, and the settings with which it joins them.
type LoadOptions struct {
	Components    Components
	Restrictions  AdminRestrictions
	LoadBalancing LoadBalancerDefaults
	// SkipSecrets omits all Secrets, and assumes that the passwords of BGP peers exist.
	SkipSecrets bool
	// Omit returns true for additional Inputs that should not be requested. It may be nil.
	Omit func(Input) bool
	// EditBatch may change the lists and the settings before they are joined for the first time. It may be nil.
	EditBatch func(*Batch)
}

// maxConcurrentRequests limits the parallel requests of Load, which may have to fetch a Secret for every Ingress.
const maxConcurrentRequests = 16

// Load builds one snapshot from r. It reads the Inputs of the selected components, then the objects that they refer to,
// until nothing is missing. Objects that cannot be read count as absent, or get the placeholder of their Input. They
// are reported in unreadable, and the caller decides whether that is an error.
func Load(
	ctx context.Context, r Reader, opts LoadOptions,
) (s *model.Snapshot, unreadable []*UnreadableError, err error) {
	builder := NewBuilder()
	builder.Update(func(b *Batch) {
		b.Restrictions = opts.Restrictions
		b.LoadBalancing = opts.LoadBalancing
		b.AssumeBGPSecrets = opts.SkipSecrets
	})

	// Each round reads the objects that the latest snapshot newly refers to.
	inputs := opts.selectInputs()
	requested := map[readRequest]bool{}
	editBatch := opts.EditBatch
	last := builder.Current()
	for {
		requests := pendingRequests(inputs, requested, last, builder.Current())
		if len(requests) == 0 {
			break
		}
		last = builder.Current()

		results := readAll(ctx, r, requests)
		for _, result := range results {
			if unreadableErr, ok := errors.AsType[*UnreadableError](result.err); ok {
				unreadable = append(unreadable, unreadableErr)
			} else if result.err != nil {
				return nil, nil, result.query().WrapError(result.input.Kind, result.err)
			}
		}

		builder.Update(func(b *Batch) {
			for _, result := range results {
				result.input.StoreResponse(b, result.name, result.objects, result.err)
			}
			if editBatch != nil {
				editBatch(b)
			}
		})
		editBatch = nil // only the first batch is edited
	}

	if opts.Restrictions.TakeOverAll { // minato is not running here, so the agents' Service must be guessed
		agentService := FindAgentService(builder.Current())
		builder.Update(func(b *Batch) { b.Restrictions.AgentService = agentService })
	}
	return builder.Current(), unreadable, nil
}

// selectInputs returns the Inputs of the selected components, with Omitted set according to SkipSecrets and Omit.
func (o LoadOptions) selectInputs() []Input {
	inputs := Inputs(o.Components, o.Restrictions, o.LoadBalancing)
	for i, in := range inputs {
		isSkippedSecret := o.SkipSecrets && in.IsOneOf(SecretKind)
		inputs[i].Omitted = in.Omitted || isSkippedSecret || (o.Omit != nil && o.Omit(in))
	}
	return inputs
}

// readRequest is one request to a Reader.
type readRequest struct {
	input *Input
	name  model.ObjectName // zero to request the whole list
}

func (r readRequest) query() Query { return cmp.Or(QueryByName(r.name), r.input.Query) }

// pendingRequests returns the requests that are now needed but not yet in requested, and adds them to requested.
func pendingRequests(inputs []Input, requested map[readRequest]bool, last, next *model.Snapshot) []readRequest {
	var pending []readRequest
	for i, in := range inputs {
		names := []model.ObjectName{{}} // an empty name requests the whole list
		switch {
		case in.Omitted:
			// Keep the request. readAll answers it with an empty list, without calling the Reader.
		case in.DiffRefs != nil:
			// The objects are read by name, so request only the names that are newly referenced.
			names, _ = in.DiffRefs(last, next)
			names = append(names, in.StaticRefs...)
		case in.StartSignal != nil:
			// Skip the Input while StartSignal is still open.
			select {
			case <-in.StartSignal:
			default:
				continue
			}
		}

		for _, name := range names {
			request := readRequest{input: &inputs[i], name: name}
			if !requested[request] {
				requested[request] = true
				pending = append(pending, request)
			}
		}
	}
	return pending
}

// readResult is the response to a readRequest. Objects are converted as they arrive, so that a large list of API
// objects is never in memory all at once.
type readResult struct {
	readRequest
	objects []Converted
	err     error
}

// readAll runs requests in parallel, and returns their results in the same order. After a fatal error it starts no more
// requests, because the caller discards all results.
func readAll(ctx context.Context, r Reader, requests []readRequest) []readResult {
	results := make([]readResult, len(requests))
	semaphore := make(chan struct{}, maxConcurrentRequests)
	var wg sync.WaitGroup
	var failed atomic.Bool

	for i, request := range requests {
		result := &results[i]
		result.readRequest = request
		if request.input.Omitted || failed.Load() {
			continue
		}

		semaphore <- struct{}{}
		wg.Go(func() {
			result.err = r.Each(ctx, request.input.Kind, request.query(), func(obj Object) {
				result.objects = append(result.objects, request.input.Convert(obj))
			})
			if result.err != nil && !IsUnreadable(result.err) {
				failed.Store(true)
			}
			<-semaphore
		})
	}

	wg.Wait()
	return results
}
