package listen

import (
	"context"
	"errors"
	"slices"
	"time"

	"minato/internal/sys/nfnl"
)

// reconcileInterval is how often Keep looks at the addresses and redirects.
const reconcileInterval = time.Second

// Reconcile restores the addresses and redirects after another program has removed them, as a firewall does with `nft
// flush ruleset`. It returns when ctx ends, which has to be before Close, or at once if the namespace is not shared.
func (s *Sockets) Reconcile(ctx context.Context) {
	if s.cfg.AddrsExist || (!s.cfg.SharedNetns && len(s.redirects) == 0) {
		return
	}

	ticker := time.NewTicker(reconcileInterval)
	defer ticker.Stop()

	var repairer redirectRepairer
	defer repairer.close()

	for failed := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		if s.cfg.Handover.HasSuccessor() {
			return
		}
		err := errors.Join(s.repairAddrs(), repairer.repairRedirects(s))
		if err != nil && !failed {
			s.cfg.Log.Error("dns: cannot restore the address or the redirect of port 53; trying again", "error", err)
		}
		failed = err != nil
	}
}

func (s *Sockets) repairAddrs() error {
	added, err := addAddrs(s.cfg.Netns, s.cfg.Addrs)
	for _, a := range added {
		if !slices.Contains(s.addedAddrs, a) {
			s.addedAddrs = append(s.addedAddrs, a)
		}
	}
	return err
}

// redirectRepairer remembers the last look at the redirects.
type redirectRepairer struct {
	conn       *nfnl.Conn
	generation uint32
}

func (r *redirectRepairer) close() {
	if r.conn != nil {
		r.conn.Close()
	}
}

// repairRedirects compares the ports too, because a saved ruleset may bring back those of an earlier process.
func (r *redirectRepairer) repairRedirects(s *Sockets) (err error) {
	if r.conn == nil {
		if r.conn, err = nfnl.Open(s.cfg.Netns); err != nil {
			return err
		}
	}

	generation, err := r.conn.Generation()
	if err != nil || generation == r.generation {
		return err
	}

	intact, err := hasRedirects(r.conn, s.redirects)
	if err == nil && !intact {
		s.cfg.Log.Info("dns: restoring the redirect of port 53")
		err = setRedirects(s.cfg.Netns, s.redirects)
	}
	if err == nil {
		r.generation = generation
	}
	return err
}
