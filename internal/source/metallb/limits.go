package metallb

const (
	maxPoolRanges = 5_000 // of an IPAddressPool, or of MetalLB's ConfigMap

	maxCommunities      = 200   // of a BGPAdvertisement, so that a route fits into one BGP message
	maxDerivedSelectors = 1_000 // of a BGPPeer, after the nodes of its duplicates were taken from it

	// The sizes of the parts for BGP in MetalLB's ConfigMap, in keys and values. What an alias stands for counts again.
	maxBGPConfigNodes = 100_000
	maxBGPEntryNodes  = 5_000
	minBGPEntryNodes  = 50 // a smaller entry counts as this
)
