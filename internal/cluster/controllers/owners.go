package controllers

import (
	"context"
	"reflect"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/kubernetes/pkg/controller/garbagecollector"
	"k8s.io/utils/lru"

	"minato/internal/cluster/private"
)

// forgetOwners empties the garbage collector's cache of deleted owners while no work is waiting. The cache only
// saves requests, and its 500 entries would keep megabytes of pages from the last burst.
func forgetOwners(ctx context.Context, absent *garbagecollector.ReferenceCache, waiting func() int) {
	if entries := entriesOf(absent); entries != nil {
		wait.Until(func() {
			if waiting() == 0 {
				entries.Clear()
			}
		}, time.Minute, ctx.Done())
	}
	<-ctx.Done()
}

// entriesOf returns a private field, which has its own lock; nil if upstream has changed it.
func entriesOf(c *garbagecollector.ReferenceCache) *lru.Cache {
	var field **lru.Cache
	if private.Find(reflect.ValueOf(c).Elem(), "cache", &field) != nil {
		return nil
	}
	return *field
}
