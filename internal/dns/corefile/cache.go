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
	read:       (*reader).cache,
	repetition: overriding,
	takesZones: true,
	doc:        "all options, but [the capacity is fixed](#the-cache)",
}

// maxFailureLifetime is how long a failure may be remembered (RFC 2308, 7).
const maxFailureLifetime = 5 * time.Minute

// caching returns the cache of the server block being read. Without a cache directive, it caches nothing.
func (r *reader) caching() *forward.CacheConfig {
	server := r.current()
	if server.Cache == nil {
		server.Cache = new(forward.CacheConfig)
	}
	return server.Cache
}

// cache reads "cache [TTL] [ZONES]" and its options, for the server block being read.
func (r *reader) cache(l *line) error {
	c := r.caching()
	if c.Zones == nil { // CoreDNS's defaults
		*c = forward.CacheConfig{
			Success:    forward.TTLLimits{Min: 5 * time.Second, Max: time.Hour},
			Denial:     forward.TTLLimits{Min: 5 * time.Second, Max: 30 * time.Minute},
			FailureTTL: 5 * time.Second,
		}
	}

	args := l.words[1:]
	var err error
	if len(args) > 0 && isNumber(args[0]) {
		if c.Success.Max, err = r.maxTTL(l, args[0]); err != nil {
			return err
		}
		c.Denial.Max = c.Success.Max
		args = args[1:]
	}

	if c.Zones, err = r.origins(l, args); err != nil {
		return err
	}

	for _, s := range l.block {
		if err := r.cacheOption(s, c); err != nil {
			return err
		}
	}

	if c.ServeStale.PreferPositive && c.ServeStale.MaxAge == 0 {
		r.warn(l, "serve_stale_policy has no effect without serve_stale")
	}
	return nil
}

func (r *reader) cacheOption(s *line, c *forward.CacheConfig) (err error) {
	kinds := map[string]*forward.TTLLimits{"success": &c.Success, "denial": &c.Denial}
	name := s.words[0]
	args := s.words[1:]
	switch name {
	case "success", "denial":
		return r.lifetime(s, kinds[name])
	case "disable":
		if len(args) == 0 || kinds[args[0]] == nil {
			return s.errorf("disable must be followed by success or denial")
		}
		zones := args[1:]
		if len(zones) == 0 {
			zones = []string{"."}
		}
		kinds[args[0]].DisabledZones, err = s.zones(zones) // as with CoreDNS, a second line replaces the first
	case "servfail":
		c.FailureTTL, err = oneDuration(s)
		if c.FailureTTL > maxFailureLifetime {
			return s.errorf("servfail can be at most 5m")
		}
	case "keepttl":
		c.KeepTTL = true
		return noArguments(s)
	case "prefetch":
		c.Prefetch, err = prefetch(s)
	case "serve_stale":
		return serveStale(s, &c.ServeStale)
	case "serve_stale_policy":
		c.ServeStale.PreferPositive = strings.EqualFold(strings.Join(args, " "),
			"prefer_positive")
		if !c.ServeStale.PreferPositive {
			return s.errorf("serve_stale_policy must be prefer_positive")
		}
	default:
		r.warn(s, "option %q of cache is not supported, so it has no effect", name)
	}
	return err
}

// lifetime reads "success CAPACITY [TTL [MINTTL]]", or the same for denial. minato limits the bytes of the cache, and
// not the number of answers.
func (r *reader) lifetime(s *line, l *forward.TTLLimits) (err error) {
	args := s.words[1:]
	if len(args) == 0 || !isNumber(args[0]) {
		return s.errorf("%s needs the number of answers to keep", s.words[0])
	}
	if n, _ := strconv.Atoi(args[0]); n > forward.CacheCapacity {
		r.warn(s, "%s: the capacity %d has no effect, because minato caches about %d answers at most", s.words[0], n,
			forward.CacheCapacity)
	}
	if len(args) > 1 {
		l.Max, err = r.maxTTL(s, args[1])
	}
	if len(args) > 2 && err == nil {
		l.Min, err = seconds(s, args[2])
	}
	return err
}

func (r *reader) maxTTL(l *line, word string) (time.Duration, error) {
	ttl, err := seconds(l, word)
	if err == nil && ttl == 0 {
		r.warn(l, "with a TTL of 0, minato caches no such answers, but CoreDNS refuses such a Corefile")
	}
	return ttl, err
}

func seconds(l *line, word string) (time.Duration, error) {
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

// prefetch reads "prefetch AMOUNT [DURATION [PERCENTAGE%]]".
func prefetch(s *line) (p forward.Prefetch, err error) {
	args := s.words[1:]
	if len(args) == 0 || len(args) > 3 {
		return p, s.errorf("prefetch needs a number, which a duration and a percentage may follow")
	}

	p = forward.Prefetch{MaxHitInterval: time.Minute, Percent: 10}
	if p.MinHits, err = strconv.Atoi(args[0]); err != nil || p.MinHits < 0 {
		return p, s.errorf("prefetch: %q is not a number of questions", args[0])
	}

	if len(args) > 1 {
		if p.MaxHitInterval, err = duration(s, args[1]); err != nil {
			return p, err
		}
	}

	if len(args) > 2 {
		digits, ok := strings.CutSuffix(args[2], "%")
		if p.Percent, err = strconv.Atoi(digits); !ok || err != nil || p.Percent < 10 || p.Percent > 90 {
			return p, s.errorf("prefetch needs a percentage from 10%% to 90%%, not %q", args[2])
		}
	}
	return p, nil
}

// serveStale reads "serve_stale [DURATION [immediate [TTL [RECHECK]] | verify [TIMEOUT [TTL [RECHECK]]]]]".
func serveStale(s *line, stale *forward.ServeStale) (err error) {
	*stale = forward.ServeStale{MaxAge: time.Hour, PreferPositive: stale.PreferPositive}
	args := s.words[1:]
	values := []*time.Duration{&stale.MaxAge, &stale.TTL, &stale.RecheckInterval}
	if len(args) > 1 {
		stale.Verify = strings.EqualFold(args[1], "verify")
		if stale.Verify {
			values = []*time.Duration{&stale.MaxAge, &stale.VerifyTimeout, &stale.TTL, &stale.RecheckInterval}
		} else if !strings.EqualFold(args[1], "immediate") {
			return s.errorf("serve_stale: the mode must be immediate or verify, not %q", args[1])
		}
		args = append([]string{args[0]}, args[2:]...)
	}

	if len(args) > len(values) {
		return s.errorf("serve_stale has too many arguments")
	}

	for i, word := range args {
		if *values[i], err = duration(s, word); err != nil {
			return err
		}
	}

	if stale.TTL%time.Second != 0 || stale.TTL > math.MaxInt32*time.Second {
		return s.errorf("serve_stale: a TTL of %s is not possible; it must be a whole number of seconds", stale.TTL)
	}
	if stale.RecheckInterval > maxFailureLifetime {
		return s.errorf("serve_stale: the pause after a failure can be at most 5m")
	}
	return nil
}
