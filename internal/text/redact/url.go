package redact

import (
	"regexp"
	"strings"
)

const (
	anyHost    = `(?:[\w.${}*-]+|\[[\w:.%]+\])`
	dottedHost = `[\w-]+(?:\.[\w-]+)+`
)

var (
	// schemePrefix matches everything before the host, as in "git::https://" and "gateway/web=https://".
	schemePrefix = regexp.MustCompile(`^[^:@?]*(?:::[\w+]+)?://`)
	// startsWithHost matches a URL without userinfo, after its scheme.
	startsWithHost = regexp.MustCompile(`^` + anyHost + `(?::\d+)?(?:[/?#]|$)`)
	// hostLikeUserinfoRE matches userinfo that startsWithHost mistakes for a host, as in user:12/ab@example.com.
	hostLikeUserinfoRE = regexp.MustCompile(`^[\w-]+(?:(?::\d+)?/[^?#]*|:\d+[?#][^=]*)@` + dottedHost)
	// hostAfterUserinfoREs match the host behind an @, the most certain form first.
	hostAfterUserinfoREs = []*regexp.Regexp{
		regexp.MustCompile(`@` + dottedHost + `(?:[:/?#]|$)`),
		regexp.MustCompile(`@` + anyHost + `(?:[:/?#]|$)`),
	}
	// nestedUserinfo matches the userinfo of a further URL in the path.
	nestedUserinfo = regexp.MustCompile(`://[^/]*@`)
)

// URL hides the user and the password of an address, and its query from the first credential on. The host and the path
// stay. It also accepts git's user@host:path, and URLs that net/url rejects because their passwords are not escaped.
func URL(address string) string {
	scheme := schemePrefix.FindString(address)
	return scheme + hideQuery(hideUserinfo(address[len(scheme):]))
}

// hideUserinfo masks the userinfo of a URL without its scheme. It masks the user too, because tokens are often given as
// the user.
func hideUserinfo(address string) string {
	end := userinfoEnd(address)
	if end > 0 && address[:end] != "git" {
		address = Mask + address[end:]
	}
	return nestedUserinfo.ReplaceAllString(address, "://"+Mask+"@")
}

// userinfoEnd returns the index of the @ before the host, or -1. Both a password and a query may contain any character.
// When in doubt, it takes more of the text as the password.
func userinfoEnd(address string) int {
	// A plain path, or an address that starts with its host, has no userinfo.
	isPath := strings.HasPrefix(address, "/") && !strings.HasPrefix(address, "//")
	if isPath || (startsWithHost.MatchString(address) && !hostLikeUserinfoRE.MatchString(address)) {
		return -1
	}

	// Find an @ that is followed by a host. The password may look like that too, so take the last @ before the query.
	for _, host := range hostAfterUserinfoREs {
		if found := host.FindStringIndex(address); found != nil {
			query := found[0] + queryStart(address[found[0]:])
			return strings.LastIndexByte(address[:query], '@')
		}
	}
	return strings.LastIndexByte(address, '@')
}

// queryStart returns the index of the query or the fragment, or else the length of the address.
func queryStart(address string) int {
	if i := strings.IndexAny(address, "?#"); i >= 0 {
		return i
	}
	return len(address)
}

func hideQuery(address string) string {
	start := queryStart(address)
	return address[:start] + hideParameters(address[start:])
}
