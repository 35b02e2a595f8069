package metallb

const (
	// maxPoolRanges limits the address ranges in an IPAddressPool, or in all pools of MetalLB's ConfigMap.
	maxPoolRanges = 5_000
	// maxCommunities limits the communities of a BGPAdvertisement, so that a route fits into one BGP message.
	maxCommunities = 200
	// maxDerivedSelectors limits the node selectors that subtractSelectors generates, whose number can grow exponentially.
	maxDerivedSelectors = 1_000
)

// These limits apply to the BGP sections of MetalLB's ConfigMap. They count YAML nodes, with aliases expanded.
const (
	maxBGPConfigYAMLNodes = 100_000
	maxBGPEntryYAMLNodes  = 5_000
	minBGPEntryYAMLNodes  = 50 // the size that is counted for an entry even if it is smaller
)
