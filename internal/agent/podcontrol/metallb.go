package podcontrol

import (
	"strings"

	"minato/internal/inspect/report"
	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// writeMetalLB writes the metrics that MetalLB's alerts and dashboards expect.
func (g gaugeWriter) writeMetalLB(r report.Pod, s *model.Snapshot) {
	lb := s.LoadBalancing
	stale := lb != nil && lb.Problem != ""
	g.set("metallb_k8s_client_config_loaded_bool", "1 if a configuration is in force.",
		boolToFloat(lb != nil && (!stale || len(lb.Pools) > 0)))
	g.set("metallb_k8s_client_config_stale_bool", "1 if the newest configuration is invalid.", boolToFloat(stale))
	g.writeMetalLBPools(r.Allocation.Pools)

	seen := map[string]bool{} // two BGPPeers can have the same address
	for _, session := range r.Sessions {
		if seen[session.Address] {
			continue
		}
		seen[session.Address] = true
		g.set("metallb_bgp_session_up", "1 if the BGP session is established.", boolToFloat(session.Up),
			"peer", session.Address)
		g.set("metallb_bgp_announced_prefixes_total", "Routes that the peer has been sent.", float64(session.Routes),
			"peer", session.Address)
		if session.BFD != "" {
			g.set("metallb_bfd_session_up", "1 if BFD is up.", boolToFloat(session.BFD == "up"), "peer", session.Address)
		}
	}

	g.writeMetalLBAnnouncements(s)
}

// writeMetalLBAnnouncements writes one series for each Service address and protocol that the local node announces.
func (g gaugeWriter) writeMetalLBAnnouncements(s *model.Snapshot) {
	node := s.Node.Name
	if node == "" {
		return
	}

	for _, a := range announce.New(s).Announcements() {
		chosenByProtocol := map[string]bool{"layer2": a.Node == node, "bgp": len(a.Routes(node)) > 0}
		for protocol, chosen := range chosenByProtocol {
			if !chosen {
				continue
			}
			for _, service := range a.Services {
				g.set("metallb_speaker_announced", "1 for each address that the node is chosen for.", 1,
					"service", service.String(), "protocol", protocol, "node", node, "ip", a.Addr.String())
			}
		}
	}
}

// writeMetalLBPools writes the size and usage of each pool, both in total and per IP family.
func (g gaugeWriter) writeMetalLBPools(pools []report.Pool) {
	type series struct{ pool, prefix string }
	size, used := map[series]float64{}, map[series]float64{}
	// Add each range to two metrics: the pool's total (empty prefix), and its IP family's ("ipv4_" or "ipv6_").
	for _, p := range pools {
		for _, prefix := range []string{"", strings.ToLower(p.Family()) + "_"} {
			size[series{p.Name, prefix}] += float64(p.Size)
			used[series{p.Name, prefix}] += float64(p.Used)
		}
	}

	for s := range size {
		name := "metallb_allocator_" + s.prefix + "addresses_"
		g.set(name+"total", "Addresses that a pool can give.", size[s], "pool", s.pool)
		g.set(name+"in_use_total", "Addresses of a pool that Services have.", used[s], "pool", s.pool)
	}
}
