package listen

import (
	"context"
	"errors"
	"slices"
	"time"

	"minato/internal/sys/nfnl"
)

// reconcileInterval is how often Reconcile checks the addresses and redirects.
const reconcileInterval = time.Second

// Reconcile restores the addresses and redirects if another process removes them, as a firewall does with `nft flush
// ruleset`. It runs until ctx is done, which must happen before Close. It returns immediately if there is nothing to
// protect, because the host owns the addresses or the namespace is not shared.
func (s *Sockets) Reconcile(ctx context.Context) {
	sharesNetns := s.cfg.SharedNetns || len(s.redirects) > 0
	if s.cfg.AddrsExist || !sharesNetns {
		return
	}

	ticker := time.NewTicker(reconcileInterval)
	defer ticker.Stop()

	var repairer redirectRepairer
	defer repairer.close()

	failed := false // a persistent error is logged only once
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		if s.cfg.Handover.HasSuccessor() {
			return // the new process takes over
		}

		err := errors.Join(s.repairAddrs(), repairer.repairRedirects(s))
		if err != nil && !failed {
			s.cfg.Log.Error("dns: cannot restore the address or the redirect of port 53; trying again", "error", err)
		}
		failed = err != nil
	}
}

// repairAddrs adds any missing addresses to the loopback interface again.
func (s *Sockets) repairAddrs() error {
	added, err := addAddrs(s.cfg.Netns, s.cfg.Addrs)
	for _, a := range added {
		if !slices.Contains(s.addedAddrs, a) {
			s.addedAddrs = append(s.addedAddrs, a)
		}
	}
	return err
}

// redirectRepairer checks the redirects whenever the nftables ruleset has changed.
type redirectRepairer struct {
	conn              *nfnl.Conn // opened on first use
	checkedGeneration uint32     // ruleset generation at the last successful check
}

func (r *redirectRepairer) close() {
	if r.conn != nil {
		r.conn.Close()
	}
}

// repairRedirects reinstalls the redirects of s if they are missing. It also checks their target ports, because
// reloading a saved ruleset may bring back the redirects of an earlier process.
func (r *redirectRepairer) repairRedirects(s *Sockets) (err error) {
	if r.conn == nil {
		r.conn, err = nfnl.Open(s.cfg.Netns)
		if err != nil {
			return err
		}
	}

	// nftables increments its generation number on every change. Skip the check if the number is the same as last time.
	generation, err := r.conn.Generation()
	if err != nil {
		return err
	}
	if generation == r.checkedGeneration {
		return nil
	}

	intact, err := hasRedirects(r.conn, s.redirects)
	if err != nil {
		return err
	}
	if !intact {
		s.cfg.Log.Info("dns: restoring the redirect of port 53")
		if err := setRedirects(s.cfg.Netns, s.redirects); err != nil {
			return err
		}
	}

	r.checkedGeneration = generation
	return nil
}
