package cutover

import (
	"context"
	"encoding/json"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/inspect/verify"
	"minato/internal/migrate/preflight"
)

// entry records the state before a move, until the move is finished or undone. The values that a revert restores are
// not here but in annotations, which change in the same write as their object.
type entry struct {
	Direction     Direction             `json:"direction"`
	Components    []preflight.Component `json:"components"`        // of the whole run, for the advice how to continue it
	Classes       []string              `json:"classes,omitempty"` // the same
	Answers       map[string]int        `json:"answers,omitempty"` // of the HTTP proxy before the move, by URL
	Nodes         []string              `json:"nodes"`             // of the probes; the first one moves first
	Before        *verify.Report        `json:"before,omitempty"`
	FromServed    bool                  `json:"fromServed"`
	ToServed      bool                  `json:"toServed"`
	AddonDisabled bool                  `json:"addonDisabled"`
	Agents        []route               `json:"agents,omitempty"`
	// Down has the peers with which each node had no BGP session before the move. It is nil if that is not known.
	Down map[string][]string `json:"down,omitzero"`
}

// journal keeps in the API what a move has begun, and guards what minato serves against `helm uninstall`.
type journal struct{ *env }

func (j journal) data() map[string]string {
	return j.cluster.ConfigMaps.Data(preflight.SystemNamespace, preflight.JournalName)
}

// begin returns the entry of an interrupted move in the same direction, or else writes a new one.
func (j journal) begin(ctx context.Context, part part, p plan) (*entry, error) {
	e := &entry{}
	key := preflight.JournalKey(part.component, part.class)
	if json.Unmarshal([]byte(j.data()[key]), e) == nil && e.Direction == j.Direction {
		j.say("%s: resuming an interrupted migration", part)
	} else {
		e = &entry{
			Direction:     j.Direction,
			FromServed:    p.from.serves,
			ToServed:      p.to.serves,
			Agents:        p.agents,
			AddonDisabled: addons(j).disabled(part.component),
			Down:          e.Down, // the interrupted move may have left a node without sessions
		}
	}

	e.Components = j.Components
	e.Classes = j.Classes
	if err := p.record(ctx, e); err != nil {
		return nil, err
	}
	if err := j.save(ctx, part, e); err != nil || j.Direction == Revert || !reversible(p, e) {
		return e, err
	}
	return e, j.guard(ctx, part)
}

// reversible reports whether a switch has a program to go back to. If it has none, it is only guarded once it has
// succeeded, because no revert could remove the guard after a failure.
func reversible(p plan, e *entry) bool { return e.FromServed || p.byNode != nil }

// finish records that a move has succeeded.
func (j journal) finish(ctx context.Context, part part, p plan, e *entry) error {
	if j.Direction == Switch && !reversible(p, e) {
		if err := j.guard(ctx, part); err != nil {
			return err
		}
	}
	return j.end(ctx, part, j.Direction == Revert)
}

func (j journal) save(ctx context.Context, part part, e *entry) error {
	text, err := json.Marshal(e)
	if err != nil {
		return fmt.Errorf("encode the journal: %w", err)
	}
	return j.edit(ctx, func(data map[string]string) {
		data[preflight.JournalKey(part.component, part.class)] = string(text)
		if part.component == preflight.Proxy {
			data[preflight.JournalImageKey] = j.image()
		}
	})
}

// end removes the entry of a part.
func (j journal) end(ctx context.Context, part part, reverted bool) error {
	if reverted {
		if err := j.unguard(ctx, part); err != nil {
			return err
		}
	}
	return j.edit(ctx, func(data map[string]string) {
		delete(data, preflight.JournalKey(part.component, part.class))
		if reverted && part.component == preflight.Proxy {
			delete(data, preflight.JournalImageKey)
		}
	})
}

// edit changes the journal, which exists only while it has a key.
func (j journal) edit(ctx context.Context, change func(map[string]string)) error {
	api := j.Client.CoreV1().ConfigMaps(preflight.SystemNamespace)
	return j.retry(ctx, "write ConfigMap "+preflight.JournalName, func() error {
		o, err := api.Get(ctx, preflight.JournalName, metav1.GetOptions{})
		exists := err == nil
		if apierrors.IsNotFound(err) {
			o = &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: preflight.JournalName}}
			err = nil
		}
		if err != nil {
			return err
		}
		if o.Data == nil {
			o.Data = map[string]string{}
		}

		change(o.Data)
		switch {
		case exists && len(o.Data) == 0:
			err = api.Delete(ctx, preflight.JournalName, metav1.DeleteOptions{})
		case exists:
			_, err = api.Update(ctx, o, metav1.UpdateOptions{})
		case len(o.Data) > 0:
			_, err = api.Create(ctx, o, metav1.CreateOptions{})
		}
		return err
	})
}
