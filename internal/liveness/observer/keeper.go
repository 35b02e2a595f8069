package observer

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"minato/internal/model"
)

const (
	// rosterSettleDelay is how long a recorder collects changes before it writes them. Each rank waits a second more.
	rosterSettleDelay = 2 * Interval
	// rosterPause is how long recorders wait after a Roster was removed. The new agent of a node that is rolled back runs
	// for a moment beside the old one, and still sends Hellos.
	rosterPause = 15 * time.Second
)

type hello struct {
	profile    Profile
	receivedAt time.Duration
}

// keeper is the part of a recorder that keeps the Roster.
type keeper struct {
	hellos       map[string]hello // by node name
	startedAt    time.Duration
	pausedUntil  time.Duration
	isPending    bool
	pendingSince time.Duration

	// unreachable lists the ready agents that most of their observers have never heard.
	unreachable []string
	// silent lists the unreachable or NotReady agents that send no Hello to this recorder. The value is true once the
	// Roster has said so. If it says otherwise later, another recorder hears the agent, and this one leaves it alone.
	silent map[string]bool
}

// decide returns the change of the Roster that is due.
func (k *keeper) decide(now time.Duration, rank int, ring *Ring, in Input) RosterUpdate {
	helloTTL := 3 * ring.helloInterval()
	maps.DeleteFunc(k.hellos, func(_ string, h hello) bool { return now-h.receivedAt > helloTTL })
	if now-k.startedAt >= helloTTL {
		k.updateSilent(in.Roster, ring)
	}

	next := in.Roster
	if in.Roster != nil {
		k.pausedUntil = now + rosterPause
		next = k.revise(in.Roster, ring)
	} else if now >= k.pausedUntil {
		next = k.create(ring, in)
	}

	if next == in.Roster {
		k.isPending = false
		return RosterUpdate{}
	}
	if !k.isPending {
		k.isPending = true
		k.pendingSince = now
	}

	if now-k.pendingSince < rosterSettleDelay+time.Duration(rank)*time.Second {
		return RosterUpdate{}
	}
	return RosterUpdate{From: in.Roster, To: next}
}

// updateSilent brings k.silent up to date. roster may be nil.
func (k *keeper) updateSilent(roster *Roster, ring *Ring) {
	var exceptions map[string]Profile
	if roster != nil {
		exceptions = roster.Exceptions
	} else {
		clear(k.silent)
	}

	candidates := slices.Concat(k.unreachable, slices.Collect(maps.Keys(k.silent)))
	candidates = slices.AppendSeq(candidates, maps.Keys(exceptions))

	silent := map[string]bool{}
	for _, name := range candidates {
		node := ring.snapshot.NodeByName(name)
		_, hasGreeted := k.hellos[name]
		profile, isListed := exceptions[name]
		switch {
		case node == nil || hasGreeted:
		case !node.Ready:
			silent[name] = k.silent[name] || !isListed
		case slices.Contains(k.unreachable, name):
			silent[name] = k.silent[name] || profile.IsGuessed
		}
	}
	k.silent = silent
}

// create returns the first Roster, or nil if an agent on the ring may still send its Hello.
func (k *keeper) create(ring *Ring, in Input) *Roster {
	counts := map[Profile]int{}
	for _, m := range ring.members {
		h, hasGreeted := k.hellos[m.Name]
		_, isSilent := k.silent[m.Name]
		if hasGreeted {
			counts[h.profile]++
		} else if !isSilent && !in.Listing[m.ID].InForce && !in.KnownDead[m.ID] {
			return nil
		}
	}

	return k.revise(&Roster{Default: mostCommon(counts), IsProvisional: true}, ring)
}

// revise applies the Hellos and the silent agents to a Roster. It returns current itself if nothing changes.
func (k *keeper) revise(current *Roster, ring *Ring) *Roster {
	next := &Roster{Default: current.Default, Exceptions: map[string]Profile{}}
	maps.Copy(next.Exceptions, current.Exceptions)
	for name, h := range k.hellos {
		next.Exceptions[name] = h.profile
	}

	for name, wasRecorded := range k.silent {
		node := ring.snapshot.NodeByName(name)
		switch {
		case wasRecorded:
		case node != nil && node.Ready:
			// The agent still takes part in elections, so it keeps its interfaces.
			next.Exceptions[name] = Profile{Interfaces: current.Profile(name).Interfaces, IsGuessed: true}
		default:
			delete(next.Exceptions, name)
		}
	}

	next.chooseDefault(ring)
	for name, profile := range next.Exceptions {
		node := ring.snapshot.NodeByName(name)
		if node == nil || (node.Ready && profile == next.Default) || (!node.Ready && profile.IsGuessed) {
			delete(next.Exceptions, name)
		} else if profile.IsGuessed {
			next.IsProvisional = current.IsProvisional
		}
	}

	isSame := next.Default == current.Default && next.IsProvisional == current.IsProvisional
	if isSame && maps.Equal(next.Exceptions, current.Exceptions) {
		return current
	}
	return next
}

// chooseDefault changes the Default if most agents on the ring have another Profile.
func (r *Roster) chooseDefault(ring *Ring) {
	counts := map[Profile]int{}
	for name, profile := range r.Exceptions {
		if _, onRing := ring.memberFor(name); onRing && !profile.IsGuessed {
			counts[profile]++
		}
	}

	common := mostCommon(counts)
	if common == r.Default || 2*counts[common] <= len(ring.members) {
		return
	}

	for _, m := range ring.members {
		r.Exceptions[m.Name] = r.Profile(m.Name)
	}
	r.Default = common
}

// mostCommon breaks ties in a fixed order, so that all recorders choose the same Profile.
func mostCommon(counts map[Profile]int) (best Profile) {
	for profile, count := range counts {
		order := cmp.Or(
			cmp.Compare(count, counts[best]),
			cmp.Compare(profile.Interfaces, best.Interfaces),
			model.CompareBool(profile.SupportsDSR, best.SupportsDSR),
		)
		if order > 0 {
			best = profile
		}
	}
	return best
}
