package listen

import (
	"context"
	"errors"
	"slices"
	"time"

	"minato/internal/sys/nfnl"
)

// keepInterval is how often Keep looks at the addresses and redirects.
const keepInterval = time.Second

// Reconcile restores the addresses and redirects after another program has removed them, as a firewall does with `nft
// flush ruleset`. It returns when ctx ends, which has to be before Close, or at once if the namespace is not shared.
func (s *Sockets) Reconcile(ctx context.Context) {
	if s.cfg.AddrsExist || (!s.cfg.SharedNetns && len(s.redirects) == 0) {
		return
	}

	tick := time.NewTicker(keepInterval)
	defer tick.Stop()

	var k keeper
	defer k.close()

	for failed := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if s.cfg.Handover.HasSuccessor() {
			return
		}
		err := errors.Join(s.repairAddrs(), k.repairRedirects(s))
		if err != nil && !failed {
			s.cfg.Log.Error("dns: cannot restore the address or the redirect of port 53; trying again", "error", err)
		}
		failed = err != nil
	}
}

func (s *Sockets) repairAddrs() error {
	added, err := addAddrs(s.cfg.Netns, s.cfg.Addrs)
	for _, a := range added {
		if !slices.Contains(s.added, a) {
			s.added = append(s.added, a)
		}
	}
	return err
}

// keeper remembers the last look at the redirects.
type keeper struct {
	conn       *nfnl.Conn
	generation uint32
}

func (k *keeper) close() {
	if k.conn != nil {
		k.conn.Close()
	}
}

// repairRedirects compares the ports too, because a saved ruleset may bring back those of an earlier process.
func (k *keeper) repairRedirects(s *Sockets) (err error) {
	if k.conn == nil {
		if k.conn, err = nfnl.Open(s.cfg.Netns); err != nil {
			return err
		}
	}

	generation, err := k.conn.Generation()
	if err != nil || generation == k.generation {
		return err
	}

	intact, err := hasRedirects(k.conn, s.redirects)
	if err == nil && !intact {
		s.cfg.Log.Info("dns: restoring the redirect of port 53")
		err = setRedirects(s.cfg.Netns, s.redirects)
	}
	if err == nil {
		k.generation = generation
	}
	return err
}
