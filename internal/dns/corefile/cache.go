package corefile

import (
	"math"
	"strconv"
	"strings"
	"time"

	"minato/internal/dns/forward"
)

var cachePlugin = plugin{
	name:       "cache",
	parse:      (*parser).parseCache,
	onRepeat:   repeatOverrides,
	takesZones: true,
	doc:        "all options, but [the capacity is fixed](#the-cache)",
}

// maxFailureTTL is the longest time for which a server failure may be cached (RFC 2308, section 7).
const maxFailureTTL = 5 * time.Minute

// currentCache returns the cache settings of the current server block. Without a cache directive, they disable caching.
func (p *parser) currentCache() *forward.CacheConfig {
	server := p.currentBlock()
	if server.Cache == nil {
		server.Cache = new(forward.CacheConfig)
	}
	return server.Cache
}

// parseCache parses "cache [TTL] [ZONES]" and its options into the current server block.
func (p *parser) parseCache(l *line) error {
	cache := p.currentCache()
	if cache.Zones == nil { // the first cache directive of the block starts from CoreDNS's defaults
		*cache = forward.CacheConfig{
			Success:    forward.TTLLimits{Min: 5 * time.Second, Max: time.Hour},
			Denial:     forward.TTLLimits{Min: 5 * time.Second, Max: 30 * time.Minute},
			FailureTTL: 5 * time.Second,
		}
	}

	args := l.words[1:]
	var err error
	if len(args) > 0 && isNumber(args[0]) {
		if cache.Success.Max, err = p.parseMaxTTL(l, args[0]); err != nil {
			return err
		}
		cache.Denial.Max = cache.Success.Max
		args = args[1:]
	}

	if cache.Zones, err = p.directiveZones(l, args); err != nil {
		return err
	}

	for _, option := range l.block {
		if err := p.parseCacheOption(option, cache); err != nil {
			return err
		}
	}

	if cache.ServeStale.PreferPositive && cache.ServeStale.MaxAge == 0 {
		p.warn(l, "serve_stale_policy has no effect without serve_stale")
	}
	return nil
}

// parseCacheOption parses one line in the block of a cache directive.
func (p *parser) parseCacheOption(option *line, cache *forward.CacheConfig) (err error) {
	limitsByKind := map[string]*forward.TTLLimits{"success": &cache.Success, "denial": &cache.Denial}
	name := option.words[0]
	args := option.words[1:]

	switch name {
	case "success", "denial":
		return p.parseTTLLimits(option, limitsByKind[name])
	case "disable":
		if len(args) == 0 || limitsByKind[args[0]] == nil {
			return option.errorf("disable must be followed by success or denial")
		}
		zones := args[1:]
		if len(zones) == 0 {
			zones = []string{"."}
		}
		// As in CoreDNS, a second disable line replaces the first.
		limitsByKind[args[0]].DisabledZones, err = option.parseZones(zones)
	case "servfail":
		cache.FailureTTL, err = parseDurationArg(option)
		if cache.FailureTTL > maxFailureTTL {
			return option.errorf("servfail can be at most 5m")
		}
	case "keepttl":
		cache.KeepTTL = true
		return checkNoArgs(option)
	case "prefetch":
		cache.Prefetch, err = parsePrefetch(option)
	case "serve_stale":
		return parseServeStale(option, &cache.ServeStale)
	case "serve_stale_policy":
		policy := strings.Join(args, " ")
		cache.ServeStale.PreferPositive = strings.EqualFold(policy, "prefer_positive")
		if !cache.ServeStale.PreferPositive {
			return option.errorf("serve_stale_policy must be prefer_positive")
		}
	default:
		p.warn(option, "option %q of cache is not supported, so it has no effect", name)
	}
	return err
}

// parseTTLLimits parses "success CAPACITY [TTL [MINTTL]]", or the same for "denial". The capacity is ignored, because
// minato limits the cache by bytes and not by the number of answers.
func (p *parser) parseTTLLimits(option *line, limits *forward.TTLLimits) (err error) {
	args := option.words[1:]
	if len(args) == 0 || !isNumber(args[0]) {
		return option.errorf("%s needs the number of answers to keep", option.words[0])
	}
	if n, _ := strconv.Atoi(args[0]); n > forward.CacheCapacity {
		p.warn(option, "%s: the capacity %d has no effect, because minato caches about %d answers at most",
			option.words[0], n,
			forward.CacheCapacity)
	}

	if len(args) > 1 {
		limits.Max, err = p.parseMaxTTL(option, args[1])
	}
	if len(args) > 2 && err == nil {
		limits.Min, err = parseSeconds(option, args[2])
	}
	return err
}

// parseMaxTTL parses a maximum TTL in seconds. It warns about 0, which CoreDNS rejects.
func (p *parser) parseMaxTTL(l *line, word string) (time.Duration, error) {
	ttl, err := parseSeconds(l, word)
	if err == nil && ttl == 0 {
		p.warn(l, "with a TTL of 0, minato caches no such answers, but CoreDNS refuses such a Corefile")
	}
	return ttl, err
}

func parseSeconds(l *line, word string) (time.Duration, error) {
	n, err := strconv.Atoi(word)
	if err != nil || n < 0 {
		return 0, l.errorf("%s: %q is not a number of seconds", l.words[0], word)
	}
	return time.Duration(min(n, math.MaxInt32)) * time.Second, nil
}

func isNumber(word string) bool {
	_, err := strconv.Atoi(word)
	return err == nil
}

// parsePrefetch parses "prefetch AMOUNT [DURATION [PERCENTAGE%]]".
func parsePrefetch(option *line) (prefetch forward.Prefetch, err error) {
	args := option.words[1:]
	if len(args) == 0 || len(args) > 3 {
		return prefetch, option.errorf("prefetch needs a number, which a duration and a percentage may follow")
	}

	prefetch = forward.Prefetch{MaxHitInterval: time.Minute, RemainingTTLPercent: 10}
	prefetch.MinHits, err = strconv.Atoi(args[0])
	if err != nil || prefetch.MinHits < 0 {
		return prefetch, option.errorf("prefetch: %q is not a number of questions", args[0])
	}

	if len(args) > 1 {
		if prefetch.MaxHitInterval, err = parseDuration(option, args[1]); err != nil {
			return prefetch, err
		}
	}

	if len(args) > 2 {
		digits, ok := strings.CutSuffix(args[2], "%")
		prefetch.RemainingTTLPercent, err = strconv.Atoi(digits)
		if !ok || err != nil || prefetch.RemainingTTLPercent < 10 || prefetch.RemainingTTLPercent > 90 {
			return prefetch, option.errorf("prefetch needs a percentage from 10%% to 90%%, not %q", args[2])
		}
	}
	return prefetch, nil
}

// parseServeStale parses "serve_stale [DURATION [immediate [TTL [RECHECK]] | verify [TIMEOUT [TTL [RECHECK]]]]]".
func parseServeStale(option *line, stale *forward.ServeStale) (err error) {
	// Reset to the defaults, but keep PreferPositive, which the separate option serve_stale_policy sets.
	*stale = forward.ServeStale{MaxAge: time.Hour, PreferPositive: stale.PreferPositive}
	args := option.words[1:]

	// fields lists the destination of each duration argument, in order. The mode "verify" has an additional TIMEOUT.
	fields := []*time.Duration{&stale.MaxAge, &stale.TTL, &stale.RecheckInterval}
	if len(args) > 1 {
		stale.TryUpstreamsFirst = strings.EqualFold(args[1], "verify")
		if stale.TryUpstreamsFirst {
			fields = []*time.Duration{&stale.MaxAge, &stale.VerifyTimeout, &stale.TTL, &stale.RecheckInterval}
		} else if !strings.EqualFold(args[1], "immediate") {
			return option.errorf("serve_stale: the mode must be immediate or verify, not %q", args[1])
		}
		args = append([]string{args[0]}, args[2:]...) // drop the mode
	}

	if len(args) > len(fields) {
		return option.errorf("serve_stale has too many arguments")
	}

	for i, word := range args {
		if *fields[i], err = parseDuration(option, word); err != nil {
			return err
		}
	}

	if stale.TTL%time.Second != 0 || stale.TTL > math.MaxInt32*time.Second {
		return option.errorf("serve_stale: a TTL of %s is not possible; it must be a whole number of seconds", stale.TTL)
	}
	if stale.RecheckInterval > maxFailureTTL {
		return option.errorf("serve_stale: the pause after a failure can be at most 5m")
	}
	return nil
}
