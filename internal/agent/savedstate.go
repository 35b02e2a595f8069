package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/statuswriter/agentsecret"
	"minato/internal/sys/atomicfile"
)

// savedState is the state that an agent keeps on disk, so that its successor can start while the API server is
// unreachable.
type savedState struct {
	Servers  []string       `json:"apiServers"` // the endpoints of the Service default/kubernetes
	Addrs    []netip.Addr   `json:"addresses"`  // the local node's addresses
	PodCIDRs []netip.Prefix `json:"podCIDRs"`   // the local node's pod CIDRs
}

func (a *agent) savedStateFile() string { return filepath.Join(a.StateDir, "agent.json") }

// loadSavedState loads the previous agent's state, and seeds the list of API servers from it and from --api-server.
func (a *agent) loadSavedState() {
	var err error
	if a.savedState, err = readSavedState(a.savedStateFile()); err != nil && !a.isStateDirReadOnly {
		a.Log.Warn("cannot read what the last agent knew; waiting for the API", "error", err)
	}
	// With a read-only file, the saved addresses may be outdated, and may be the very reason for the restart. Drop them.
	if a.isStateDirReadOnly && a.hasRestarted {
		a.savedState.Addrs, a.savedState.PodCIDRs = nil, nil
	}
	if len(a.savedState.Servers) > 0 {
		a.Log.Info("remembered from the last agent", "api-server", strings.Join(a.savedState.Servers, ","),
			"file", a.savedStateFile())
	}

	for _, server := range a.APIServers {
		if _, err := netip.ParseAddrPort(server); err != nil && !hostPortPattern.MatchString(server) {
			a.Log.Warn("--api-server must be HOST:PORT; this server cannot be reached", "address", server)
		}
	}
	a.apiServers.SetKnownServers(slices.Concat(a.savedState.Servers, a.APIServers))
}

var hostPortPattern = regexp.MustCompile(`^[\w.-]+:\w+$`)

// readSavedState reads a state file. A missing file yields the zero state.
func readSavedState(file string) (saved savedState, err error) {
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return savedState{}, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &saved)
	}
	if err != nil {
		return savedState{}, fmt.Errorf("read %s: %w", file, err)
	}
	return saved, nil
}

// keepStateSaved keeps the state file up to date until ctx is done. It returns an error if the node's addresses no
// longer match self, because the components must then be restarted.
func (a *agent) keepStateSaved(ctx context.Context, self model.Node) error {
	changed, cancel := a.snapshotBuilder.Subscribe()
	defer cancel()

	for {
		latest := a.stateFromSnapshot(a.snapshotBuilder.Current())
		if !reflect.DeepEqual(latest, a.savedState) {
			a.savedState = latest
			a.apiServers.SetKnownServers(append(slices.Clone(latest.Servers), a.APIServers...))
			if err := a.savedState.writeFile(a.savedStateFile()); err != nil && !a.isStateDirReadOnly {
				a.Log.Warn("what the next agent needs is not on disk", "error", err)
			}

			if nodeAddrsChanged(self.Addrs, latest.Addrs) {
				err := fmt.Errorf("the addresses of node %s have changed from %v to %v",
					self.Name, self.Addrs, latest.Addrs)
				// Exiting would not help with a read-only state file: the next process would load the old addresses and exit again.
				// Restart within this process, where loadSavedState knows to ignore them.
				if a.isStateDirReadOnly {
					a.Log.Warn("restarting", "error", err)
					return restartError{}
				}
				return err
			}
		}

		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}

// nodeAddrsChanged reports whether the agent listens on outdated addresses. inUse is up to date if it is empty, equals
// latest, or equals the locally assigned part of latest.
func nodeAddrsChanged(inUse, latest []netip.Addr) bool {
	return len(inUse) > 0 && !slices.Equal(latest, inUse) && !slices.Equal(locallyAssignedAddrs(latest), inUse)
}

// stateFromSnapshot returns a copy of the saved state, updated with the values that the snapshot has.
func (a *agent) stateFromSnapshot(s *model.Snapshot) savedState {
	latest := a.savedState
	if n := s.NodeByName(a.NodeName); n != nil && len(n.Addrs) > 0 {
		latest.Addrs = n.Addrs
		latest.PodCIDRs = n.PodCIDRs
	}
	if servers := agentsecret.APIServers(s); len(servers) > 0 {
		latest.Servers = servers
	}
	return latest
}

func (s savedState) writeFile(file string) error {
	data, err := json.Marshal(s)
	if err != nil {
		return fmt.Errorf("encode the memory: %w", err)
	}
	return atomicfile.Write(file, data)
}
