package controllers

import (
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/kubernetes/pkg/controller/garbagecollector"
)

func TestDeletedOwnersAreForgottenOnlyWithoutWork(t *testing.T) {
	for waiting := range 2 {
		synctest.Test(t, func(t *testing.T) {
			absent := garbagecollector.NewReferenceCache(500)
			entries := entriesOf(absent)
			if entries == nil {
				t.Fatal("upstream's ReferenceCache has other fields")
			}
			go forgetOwners(t.Context(), absent, func() int { return waiting })
			synctest.Wait()
			entries.Add("owner", nil)
			if time.Sleep(90 * time.Second); entries.Len() != waiting {
				t.Errorf("with %d objects waiting, %d owners are left", waiting, entries.Len())
			}
		})
	}
}
