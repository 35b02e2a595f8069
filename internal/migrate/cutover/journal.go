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

// journalEntry records the state before a move, until the move is finished or undone. The values that a revert restores are
// not here but in annotations, which change in the same write as their object.
type journalEntry struct {
	Direction     Direction             `json:"direction"`
	Components    []preflight.Component `json:"components"`        // of the whole run, for the advice how to continue it
	Classes       []string              `json:"classes,omitempty"` // the same
	Answers       map[string]int        `json:"answers,omitempty"` // of the HTTP proxy before the move, by URL
	Nodes         []string              `json:"nodes"`             // of the probes; the first one moves first
	Before        *verify.Report        `json:"before,omitempty"`
	FromServed    bool                  `json:"fromServed"`
	ToServed      bool                  `json:"toServed"`
	AddonDisabled bool                  `json:"addonDisabled"`
	Agents        []dnsRoute            `json:"agents,omitempty"`
	// Down has the peers with which each node had no BGP session before the move. It is nil if that is not known.
	Down map[string][]string `json:"down,omitzero"`
}

// journal keeps in the API what a move has begun, and guards what minato serves against `helm uninstall`.
type journal struct{ *env }

func (j journal) configMapData() map[string]string {
	return j.cluster.ConfigMaps.Data(preflight.SystemNamespace, preflight.JournalName)
}

// beginEntry returns the entry of an interrupted move in the same direction, or else writes a new one.
func (j journal) beginEntry(ctx context.Context, unit migrationUnit, p plan) (*journalEntry, error) {
	entry := &journalEntry{}
	key := preflight.JournalKey(unit.component, unit.class)
	if json.Unmarshal([]byte(j.configMapData()[key]), entry) == nil && entry.Direction == j.Direction {
		j.logf("%s: resuming an interrupted migration", unit)
	} else {
		entry = &journalEntry{
			Direction:     j.Direction,
			FromServed:    p.from.wasServing,
			ToServed:      p.to.wasServing,
			Agents:        p.agentRoutes,
			AddonDisabled: addons(j).isDisabled(unit.component),
			Down:          entry.Down, // the interrupted move may have left a node without sessions
		}
	}

	entry.Components = j.Components
	entry.Classes = j.Classes
	if err := p.record(ctx, entry); err != nil {
		return nil, err
	}
	if err := j.saveEntry(ctx, unit, entry); err != nil || j.Direction == Revert || !isReversible(p, entry) {
		return entry, err
	}
	return entry, j.addUninstallGuard(ctx, unit)
}

// isReversible reports whether a switch has a program to go back to. If it has none, it is only guarded once it has
// succeeded, because no revert could remove the guard after a failure.
func isReversible(p plan, entry *journalEntry) bool {
	return entry.FromServed || p.runNodeByNode != nil
}

// finishEntry records that a move has succeeded.
func (j journal) finishEntry(ctx context.Context, unit migrationUnit, p plan, entry *journalEntry) error {
	if j.Direction == Switch && !isReversible(p, entry) {
		if err := j.addUninstallGuard(ctx, unit); err != nil {
			return err
		}
	}
	return j.removeEntry(ctx, unit, j.Direction == Revert)
}

func (j journal) saveEntry(ctx context.Context, unit migrationUnit, entry *journalEntry) error {
	text, err := json.Marshal(entry)
	if err != nil {
		return fmt.Errorf("encode the journal: %w", err)
	}
	return j.updateConfigMap(ctx, func(data map[string]string) {
		data[preflight.JournalKey(unit.component, unit.class)] = string(text)
		if unit.component == preflight.Proxy {
			data[preflight.JournalImageKey] = j.helperImage()
		}
	})
}

// removeEntry removes the entry of a part.
func (j journal) removeEntry(ctx context.Context, unit migrationUnit, reverted bool) error {
	if reverted {
		if err := j.removeUninstallGuard(ctx, unit); err != nil {
			return err
		}
	}
	return j.updateConfigMap(ctx, func(data map[string]string) {
		delete(data, preflight.JournalKey(unit.component, unit.class))
		if reverted && unit.component == preflight.Proxy {
			delete(data, preflight.JournalImageKey)
		}
	})
}

// updateConfigMap changes the journal, which exists only while it has a key.
func (j journal) updateConfigMap(ctx context.Context, change func(map[string]string)) error {
	api := j.Client.CoreV1().ConfigMaps(preflight.SystemNamespace)
	return j.retry(ctx, "write ConfigMap "+preflight.JournalName, func() error {
		configMap, err := api.Get(ctx, preflight.JournalName, metav1.GetOptions{})
		exists := err == nil
		if apierrors.IsNotFound(err) {
			configMap = &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: preflight.JournalName}}
			err = nil
		}
		if err != nil {
			return err
		}
		if configMap.Data == nil {
			configMap.Data = map[string]string{}
		}

		change(configMap.Data)
		switch {
		case exists && len(configMap.Data) == 0:
			err = api.Delete(ctx, preflight.JournalName, metav1.DeleteOptions{})
		case exists:
			_, err = api.Update(ctx, configMap, metav1.UpdateOptions{})
		case len(configMap.Data) > 0:
			_, err = api.Create(ctx, configMap, metav1.CreateOptions{})
		}
		return err
	})
}
