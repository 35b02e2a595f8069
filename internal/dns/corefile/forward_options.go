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

var policies = map[string]forward.Policy{
	"random":      forward.Random,
	"round_robin": forward.RoundRobin,
	"sequential":  forward.Sequential,
}

// oneArgument are the options of forward after whose argument CoreDNS accepts another option on the same line.
var oneArgument = []string{"policy", "max_fails", "max_connect_attempts", "max_concurrent", "max_idle_conns", "expire",
	"max_age", "read_timeout", "tls_servername", "source_address", "doh_method"}

// orderOptions are the options of forward that say in which order upstreams are asked, or when they are given up.
var orderOptions = []string{"policy", "failover", "max_fails", "max_connect_attempts", "read_timeout", "health_check",
	"failfast_all_unhealthy_upstreams"}

// options reads the block of a forward. CoreDNS's default policy is random, so without any of the orderOptions, every
// upstream may get every question, and forward.Fastest is allowed.
func (f *forwardReader) options(l *line) error {
	for _, s := range l.block {
		for words := s.words; len(words) > 0; {
			one := *s
			one.words = words
			if slices.Contains(oneArgument, words[0]) && len(words) > 2 {
				one.words = words[:2]
			}
			if err := f.option(&one); err != nil {
				return err
			}
			if slices.Contains(orderOptions, words[0]) {
				f.rule.Policy = cmp.Or(f.rule.Policy, forward.Random)
			}
			words = words[len(one.words):]
		}
	}
	return nil
}

func (f *forwardReader) option(s *line) (err error) {
	rule := &f.rule
	name := s.words[0]
	args := s.words[1:]
	switches := map[string]*bool{
		"force_tcp":                        &rule.ForceTCP,
		"prefer_udp":                       &rule.PreferUDP,
		"next_on_nodata":                   &rule.NextOnNoData,
		"failfast_all_unhealthy_upstreams": &rule.Retries.FailFast,
	}
	if on := switches[name]; on != nil {
		*on = true
		return noArguments(s)
	}

	switch name {
	case "except":
		if len(args) == 0 {
			return s.errorf("except needs a zone")
		}
		zones, err := s.zones(args)
		rule.Except = append(rule.Except, zones...)
		return err
	case "policy":
		policy, ok := policies[strings.Join(args, " ")]
		if !ok {
			return s.errorf("policy must be random, round_robin or sequential")
		}
		rule.Policy = policy
	case "next":
		rule.NextRcodes, err = appendRcodes(rule.NextRcodes, s)
	case "failover":
		rule.Retries.FailoverRcodes, err = appendRcodes(rule.Retries.FailoverRcodes, s)
		if slices.Contains(rule.Retries.FailoverRcodes, mdns.RcodeSuccess) {
			return s.errorf("failover cannot be used with NOERROR")
		}
	case "max_concurrent":
		rule.MaxConcurrent, err = number(s, math.MaxInt32)
	case "max_fails":
		rule.Retries.MaxFails, err = limit(s, -1)
	case "max_connect_attempts":
		rule.Retries.MaxAttempts, err = limit(s, -1)
	case "max_idle_conns":
		rule.ConnReuse.MaxIdle, err = limit(s, math.MaxInt32)
	case "expire":
		rule.ConnReuse.IdleTimeout, err = oneDuration(s)
		rule.ConnReuse.IdleTimeout = cmp.Or(rule.ConnReuse.IdleTimeout, -1)
	case "max_age":
		rule.ConnReuse.MaxAge, err = oneDuration(s)
	case "read_timeout":
		if rule.Retries.Timeout, err = oneDuration(s); err == nil && rule.Retries.Timeout == 0 {
			return s.errorf("read_timeout must be longer than 0")
		}
	case "health_check":
		return healthCheck(s, &rule.Retries)
	case "source_address":
		if rule.SourceAddr, err = netip.ParseAddr(strings.Join(args, " ")); err != nil {
			return s.errorf("source_address needs one address")
		}
	case "tls_servername":
		if len(args) != 1 {
			return s.errorf("tls_servername needs one name")
		}
		f.tls.ServerName = args[0]
	case "tls":
		return f.certificates(s)
	default:
		f.warn(s, "option %q of forward is not supported, so it has no effect", name)
	}
	return err
}

// healthCheck reads "health_check DURATION [no_rec] [domain NAME]".
func healthCheck(s *line, r *forward.RetryConfig) error {
	if len(s.words) < 2 {
		return s.errorf("health_check needs a duration, such as 5s")
	}

	every, err := duration(s, s.words[1])
	if err != nil {
		return err
	}

	r.HealthCheckInterval = max(every, 1)
	r.HealthCheckDomain = ""
	for args := s.words[2:]; len(args) > 0; args = args[1:] {
		switch {
		case args[0] == "no_rec":
			r.HealthCheckNoRec = true
		case args[0] == "domain" && len(args) > 1:
			args = args[1:]
			if _, ok := dns.ParseName(args[0]); !ok {
				return s.errorf("health_check: %q is not a domain name", args[0])
			}
			r.HealthCheckDomain = args[0]
		default:
			return s.errorf("health_check: %q is neither no_rec nor domain with a name", args[0])
		}
	}
	return nil
}

// appendRcodes appends the response codes that are the arguments of a line.
func appendRcodes(codes []int, s *line) ([]int, error) {
	if len(s.words) < 2 {
		return nil, s.errorf("%s needs a response code, such as SERVFAIL", s.words[0])
	}
	for _, word := range s.words[1:] {
		code, ok := mdns.StringToRcode[strings.ToUpper(word)]
		if !ok {
			return nil, s.errorf("%s: %q is not a response code", s.words[0], word)
		}
		codes = append(codes, code)
	}
	return codes, nil
}

// limit reads the one number of a line. It returns none for 0, which means that there is no limit.
func limit(s *line, none int) (int, error) {
	n, err := number(s, math.MaxInt32)
	return cmp.Or(n, none), err
}

func noArguments(s *line) error {
	if len(s.words) > 1 {
		return s.errorf("%s takes no argument, but %q follows it", s.words[0], s.words[1])
	}
	return nil
}

func oneDuration(s *line) (time.Duration, error) {
	if len(s.words) != 2 {
		return 0, s.errorf("%s needs one duration, such as 5s", s.words[0])
	}
	return duration(s, s.words[1])
}

// duration reads a word of a line.
func duration(s *line, word string) (time.Duration, error) {
	d, err := time.ParseDuration(word)
	if err != nil || d < 0 {
		return 0, s.errorf("%s needs a duration, such as 5s, not %q", s.words[0], word)
	}
	return d, nil
}
