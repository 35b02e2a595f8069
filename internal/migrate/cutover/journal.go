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

// journalEntry records the state from before a migration, so that the migration can be resumed or rolled back. The
// original values of changed objects, such as replica counts, are not kept here. They are in an annotation on each
// object, which is written atomically with the change.
type journalEntry struct {
	Direction Direction `json:"direction"`
	// Components and Classes are the user's command-line arguments, kept to print the command that resumes the run.
	Components []preflight.Component `json:"components"`
	Classes    []string              `json:"classes,omitempty"`

	StatusCodesBefore map[string]int `json:"answers,omitempty"` // the old ingress controller's status codes, by URL
	ProbeNodes        []string       `json:"nodes"`             // nodes that run the probes; the first is the canary
	ProbesBefore      *verify.Report `json:"before,omitempty"`  // probe results; nil if the migration is not verified
	SourceWasServing  bool           `json:"fromServed"`        // whether the old provider was serving
	TargetWasServing  bool           `json:"toServed"`          // whether the new provider was already serving
	AddonDisabled     bool           `json:"addonDisabled"`     // whether the kubeadm add-on was disabled
	AgentDNSRoutes    []dnsRoute     `json:"agents,omitempty"`  // DNS Services that sent their queries to the agents
	// DownPeersByNode lists, by node, the BGP peers that had no session before the migration. It is nil if that is
	// unknown.
	DownPeersByNode map[string][]string `json:"down,omitzero"`
}

// journal records unfinished migrations in a ConfigMap. It also blocks `helm uninstall` while minato serves a
// component.
type journal struct{ *env }

func (j journal) configMapData() map[string]string {
	return j.cluster.ConfigMaps.Data(preflight.SystemNamespace, preflight.JournalName)
}

// beginEntry saves and returns the journal entry for a unit. It reuses the entry of an interrupted migration in the
// same direction. For a reversible switch, it also adds the uninstall guard.
func (j journal) beginEntry(ctx context.Context, unit migrationUnit, p plan) (*journalEntry, error) {
	entry := &journalEntry{}
	key := preflight.JournalKey(unit.component, unit.class)
	decodeErr := json.Unmarshal([]byte(j.configMapData()[key]), entry)
	if decodeErr == nil && entry.Direction == j.Direction {
		j.logf("%s: resuming an interrupted migration", unit)
	} else {
		entry = &journalEntry{
			Direction:        j.Direction,
			SourceWasServing: p.from.wasServing,
			TargetWasServing: p.to.wasServing,
			AgentDNSRoutes:   p.agentDNSRoutes,
			AddonDisabled:    addonSettings(j).isDisabled(unit.component),
			DownPeersByNode:  entry.DownPeersByNode, // an interrupted run in the other direction may have closed more sessions
		}
	}

	entry.Components = j.Components
	entry.Classes = j.Classes
	if err := p.recordBaseline(ctx, entry); err != nil {
		return nil, err
	}
	if err := j.saveEntry(ctx, unit, entry); err != nil {
		return entry, err
	}

	if j.Direction == Revert || !isReversible(p, entry) {
		return entry, nil
	}
	return entry, j.addUninstallGuard(ctx, unit)
}

// isReversible reports whether a switch has an old provider to go back to. If there is none, `helm uninstall` is
// blocked only after the switch has succeeded: after a failed switch, no revert could lift the block.
func isReversible(p plan, entry *journalEntry) bool {
	return entry.SourceWasServing || p.runNodeByNode != nil
}

// finishEntry removes the entry of a successful migration, and adds or removes the uninstall guard as needed.
func (j journal) finishEntry(ctx context.Context, unit migrationUnit, p plan, entry *journalEntry) error {
	if j.Direction == Switch && !isReversible(p, entry) {
		if err := j.addUninstallGuard(ctx, unit); err != nil {
			return err
		}
	}
	return j.removeEntry(ctx, unit, j.Direction == Revert)
}

// saveEntry writes a unit's entry to the journal. For the proxy it also saves the name of minato's image, so that a
// revert can run its cleanup pods even after minato was uninstalled.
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

// removeEntry removes a unit's entry from the journal. Set removeGuard if minato no longer serves the unit. That lifts
// the unit's block on `helm uninstall` and, for the proxy, deletes the saved image name.
func (j journal) removeEntry(ctx context.Context, unit migrationUnit, removeGuard bool) error {
	if removeGuard {
		if err := j.removeUninstallGuard(ctx, unit); err != nil {
			return err
		}
	}

	return j.updateConfigMap(ctx, func(data map[string]string) {
		delete(data, preflight.JournalKey(unit.component, unit.class))
		if removeGuard && unit.component == preflight.Proxy {
			delete(data, preflight.JournalImageKey)
		}
	})
}

// updateConfigMap applies change to the data of the journal's ConfigMap. The ConfigMap is created when it gets its
// first key, and deleted when it becomes empty.
func (j journal) updateConfigMap(ctx context.Context, change func(map[string]string)) error {
	api := j.Client.CoreV1().ConfigMaps(preflight.SystemNamespace)
	return j.retry(ctx, "write ConfigMap "+preflight.JournalName, func() error {
		configMap, err := api.Get(ctx, preflight.JournalName, metav1.GetOptions{})
		exists := err == nil
		if apierrors.IsNotFound(err) {
			configMap = &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: preflight.JournalName}}
		} else if err != nil {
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
