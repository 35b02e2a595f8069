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

// savedState is what an agent keeps on disk, so that the next one can start while the API cannot be reached.
type savedState struct {
	Servers  []string       `json:"apiServers"` // the endpoints of the Service default/kubernetes
	Addrs    []netip.Addr   `json:"addresses"`  // of this node
	PodCIDRs []netip.Prefix `json:"podCIDRs"`   // the same
}

func (a *agent) savedStateFile() string { return filepath.Join(a.StateDir, "agent.json") }

// loadSavedState takes over the memory of the last agent, and says what is in force.
func (a *agent) loadSavedState() {
	var err error
	if a.saved, err = readSavedState(a.savedStateFile()); err != nil && !a.readOnly {
		a.Log.Warn("cannot read what the last agent knew; waiting for the API", "error", err)
	}
	if a.readOnly && a.restarted { // the file may have the old addresses
		a.saved.Addrs, a.saved.PodCIDRs = nil, nil
	}
	if len(a.saved.Servers) > 0 {
		a.Log.Info("remembered from the last agent", "api-server", strings.Join(a.saved.Servers, ","),
			"file", a.savedStateFile())
	}

	for _, server := range a.APIServers {
		if _, err := netip.ParseAddrPort(server); err != nil && !hostPortPattern.MatchString(server) {
			a.Log.Warn("--api-server must be HOST:PORT; this server cannot be reached", "address", server)
		}
	}
	a.servers.SetKnown(slices.Concat(a.saved.Servers, a.APIServers))
}

var hostPortPattern = regexp.MustCompile(`^[\w.-]+:\w+$`)

// readSavedState reads the memory of the last agent. It is empty if there was none.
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

// keepStateSaved keeps the memory up to date until ctx ends. It returns an error if this node has other addresses than self,
// because its parts must be started anew then.
func (a *agent) keepStateSaved(ctx context.Context, self model.Node) error {
	changed, cancel := a.builder.Subscribe()
	defer cancel()

	for {
		if latest := a.stateFromSnapshot(a.builder.Current()); !reflect.DeepEqual(latest, a.saved) {
			a.saved = latest
			a.servers.SetKnown(append(slices.Clone(latest.Servers), a.APIServers...))
			if err := a.saved.write(a.savedStateFile()); err != nil && !a.readOnly {
				a.Log.Warn("what the next agent needs is not on disk", "error", err)
			}

			if len(self.Addrs) > 0 && !slices.Equal(latest.Addrs, self.Addrs) && !slices.Equal(usableAddrs(latest.Addrs), self.Addrs) {
				err := fmt.Errorf("the addresses of node %s have changed from %v to %v",
					self.Name, self.Addrs, latest.Addrs)
				if a.readOnly { // the next process would read the old addresses, and end too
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

// stateFromSnapshot takes from a snapshot what is worth remembering. What the snapshot lacks stays as it was.
func (a *agent) stateFromSnapshot(s *model.Snapshot) savedState {
	latest := a.saved
	if n := s.NodeByName(a.NodeName); n != nil && len(n.Addrs) > 0 {
		latest.Addrs = n.Addrs
		latest.PodCIDRs = n.PodCIDRs
	}
	if servers := agentsecret.APIServers(s); len(servers) > 0 {
		latest.Servers = servers
	}
	return latest
}

func (s savedState) write(file string) error {
	data, err := json.Marshal(s)
	if err != nil {
		return fmt.Errorf("encode the memory: %w", err)
	}
	return atomicfile.Write(file, data)
}
