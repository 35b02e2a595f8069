package corefile

import (
	"cmp"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/forward"
)

var forwardPolicies = map[string]forward.Policy{
	"random":      forward.Random,
	"round_robin": forward.RoundRobin,
	"sequential":  forward.Sequential,
}

// singleArgOptions are the forward options that take exactly one argument. CoreDNS accepts another option after them on
// the same line.
var singleArgOptions = []string{"policy", "max_fails", "max_connect_attempts", "max_concurrent",
	"max_idle_conns", "expire",
	"max_age", "read_timeout", "tls_servername", "source_address", "doh_method"}

// upstreamOrderOptions are the forward options that control the order in which upstreams are tried, or when an upstream
// counts as failed.
var upstreamOrderOptions = []string{"policy", "failover", "max_fails", "max_connect_attempts",
	"read_timeout", "health_check",
	"failfast_all_unhealthy_upstreams"}

// parseOptions parses the block of a forward directive.
//
// The default policy depends on the options. If one of them affects the order of upstreams, the default is random, as
// in CoreDNS. Otherwise it is forward.Fastest, which is compatible because CoreDNS may send any query to any upstream.
func (f *forwardParser) parseOptions(l *line) error {
	for _, optionLine := range l.block {
		// A line may hold several options, as in "policy random max_fails 3". Parse one of them per iteration.
		for words := optionLine.words; len(words) > 0; {
			option := *optionLine
			option.words = words
			if slices.Contains(singleArgOptions, words[0]) && len(words) > 2 {
				option.words = words[:2]
			}

			if err := f.parseOption(&option); err != nil {
				return err
			}

			if slices.Contains(upstreamOrderOptions, words[0]) {
				f.rule.Policy = cmp.Or(f.rule.Policy, forward.Random)
			}
			words = words[len(option.words):]
		}
	}
	return nil
}

// parseOption parses one option of a forward directive into f.rule.
func (f *forwardParser) parseOption(option *line) (err error) {
	rule := &f.rule
	name := option.words[0]
	args := option.words[1:]

	boolOptions := map[string]*bool{
		"force_tcp":                        &rule.ForceTCP,
		"prefer_udp":                       &rule.PreferUDP,
		"next_on_nodata":                   &rule.NextOnNoData,
		"failfast_all_unhealthy_upstreams": &rule.Retries.FailFast,
	}
	if on := boolOptions[name]; on != nil {
		*on = true
		return checkNoArgs(option)
	}

	switch name {
	case "except":
		if len(args) == 0 {
			return option.errorf("except needs a zone")
		}
		zones, err := option.parseZones(args)
		rule.Except = append(rule.Except, zones...)
		return err
	case "policy":
		policy, ok := forwardPolicies[strings.Join(args, " ")]
		if !ok {
			return option.errorf("policy must be random, round_robin or sequential")
		}
		rule.Policy = policy
	case "next":
		rule.NextRcodes, err = appendRcodes(rule.NextRcodes, option)
	case "failover":
		rule.Retries.FailoverRcodes, err = appendRcodes(rule.Retries.FailoverRcodes, option)
		if slices.Contains(rule.Retries.FailoverRcodes, mdns.RcodeSuccess) {
			return option.errorf("failover cannot be used with NOERROR")
		}
	case "max_concurrent":
		rule.MaxConcurrent, err = parseNumberArg(option, math.MaxInt32)
	case "max_fails":
		rule.Retries.MaxFails, err = parseLimitArg(option, -1) // -1 disables health checks
	case "max_connect_attempts":
		rule.Retries.MaxAttempts, err = parseLimitArg(option, -1) // -1 means no limit
	case "max_idle_conns":
		rule.ConnReuse.MaxIdle, err = parseLimitArg(option, math.MaxInt32)
	case "expire":
		rule.ConnReuse.IdleTimeout, err = parseDurationArg(option)
		rule.ConnReuse.IdleTimeout = cmp.Or(rule.ConnReuse.IdleTimeout, -1) // "expire 0" disables reuse, stored as -1
	case "max_age":
		rule.ConnReuse.MaxAge, err = parseDurationArg(option)
	case "read_timeout":
		rule.Retries.Timeout, err = parseDurationArg(option)
		if err == nil && rule.Retries.Timeout == 0 {
			return option.errorf("read_timeout must be longer than 0")
		}
	case "health_check":
		return parseHealthCheck(option, &rule.Retries)
	case "source_address":
		if rule.SourceAddr, err = netip.ParseAddr(strings.Join(args, " ")); err != nil {
			return option.errorf("source_address needs one address")
		}
	case "tls_servername":
		if len(args) != 1 {
			return option.errorf("tls_servername needs one name")
		}
		f.tls.ServerName = args[0]
	case "tls":
		return f.parseTLSOption(option)
	default:
		f.warn(option, "option %q of forward is not supported, so it has no effect", name)
	}
	return err
}

// parseHealthCheck parses "health_check DURATION [no_rec] [domain NAME]".
func parseHealthCheck(option *line, retries *forward.RetryConfig) error {
	if len(option.words) < 2 {
		return option.errorf("health_check needs a duration, such as 5s")
	}

	interval, err := parseDuration(option, option.words[1])
	if err != nil {
		return err
	}

	retries.HealthCheckInterval = max(interval, 1) // 0 would select the default
	retries.HealthCheckDomain = ""
	for args := option.words[2:]; len(args) > 0; args = args[1:] {
		switch {
		case args[0] == "no_rec":
			retries.HealthCheckNoRecursion = true
		case args[0] == "domain" && len(args) > 1:
			args = args[1:] // skip the keyword "domain"
			if _, ok := dns.ParseName(args[0]); !ok {
				return option.errorf("health_check: %q is not a domain name", args[0])
			}
			retries.HealthCheckDomain = args[0]
		default:
			return option.errorf("health_check: %q is neither no_rec nor domain with a name", args[0])
		}
	}
	return nil
}

// appendRcodes parses the arguments of option as response codes, and appends them to codes.
func appendRcodes(codes []int, option *line) ([]int, error) {
	if len(option.words) < 2 {
		return nil, option.errorf("%s needs a response code, such as SERVFAIL", option.words[0])
	}
	for _, word := range option.words[1:] {
		code, ok := mdns.StringToRcode[strings.ToUpper(word)]
		if !ok {
			return nil, option.errorf("%s: %q is not a response code", option.words[0], word)
		}
		codes = append(codes, code)
	}
	return codes, nil
}

// parseLimitArg parses an option with one numeric limit, such as "max_fails 3". For 0, which means "no limit" in a
// Corefile, it returns the value unlimited.
func parseLimitArg(option *line, unlimited int) (int, error) {
	n, err := parseNumberArg(option, math.MaxInt32)
	return cmp.Or(n, unlimited), err
}

func checkNoArgs(option *line) error {
	if len(option.words) > 1 {
		return option.errorf("%s takes no argument, but %q follows it", option.words[0], option.words[1])
	}
	return nil
}

func parseDurationArg(option *line) (time.Duration, error) {
	if len(option.words) != 2 {
		return 0, option.errorf("%s needs one duration, such as 5s", option.words[0])
	}
	return parseDuration(option, option.words[1])
}

// parseDuration parses word, an argument of option, as a duration that is not negative.
func parseDuration(option *line, word string) (time.Duration, error) {
	d, err := time.ParseDuration(word)
	if err != nil || d < 0 {
		return 0, option.errorf("%s needs a duration, such as 5s, not %q", option.words[0], word)
	}
	return d, nil
}
