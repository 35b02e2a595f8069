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
	// startsWithHost matches the part of a URL after "://" if it begins with the host, and not with user:password@.
	startsWithHost = regexp.MustCompile(`^` + anyHost + `(?::\d+)?(?:[/?#]|$)`)
	// hostLikeUserinfoRE matches a user and password that look like host:port/path, as in user:12/ab@example.com.
	hostLikeUserinfoRE = regexp.MustCompile(`^[\w-]+(?:(?::\d+)?/[^?#]*|:\d+[?#][^=]*)@` + dottedHost)
	// hostAfterUserinfoREs match an @ followed by a host. A host with dots is tried first, because it is less likely to be
	// part of a password.
	hostAfterUserinfoREs = []*regexp.Regexp{
		regexp.MustCompile(`@` + dottedHost + `(?:[:/?#]|$)`),
		regexp.MustCompile(`@` + anyHost + `(?:[:/?#]|$)`),
	}
	// nestedUserinfo matches the user and password of a second URL inside the first one's path.
	nestedUserinfo = regexp.MustCompile(`://[^/]*@`)
)

// URL masks the user and password of an address, and the credentials in its query. It keeps the host and the path. It
// also accepts git's user@host:path, and passwords with unescaped characters, which net/url rejects.
func URL(address string) string {
	scheme := schemePrefix.FindString(address)
	return scheme + hideQuery(hideUserinfo(address[len(scheme):]))
}

// hideUserinfo masks user:password in an address whose scheme has been removed. The user name is masked too, because it
// is often a token.
func hideUserinfo(address string) string {
	end := userinfoEnd(address)
	if end > 0 && address[:end] != "git" {
		address = Mask + address[end:]
	}
	return nestedUserinfo.ReplaceAllString(address, "://"+Mask+"@")
}

// userinfoEnd returns the index of the @ that ends user:password, or -1 if there is none. The password and the query
// may contain an @ too. If that is ambiguous, userinfoEnd picks the later @, so that more text is masked.
func userinfoEnd(address string) int {
	// A plain path, or an address that starts with its host, has no userinfo.
	isPath := strings.HasPrefix(address, "/") && !strings.HasPrefix(address, "//")
	if isPath || (startsWithHost.MatchString(address) && !hostLikeUserinfoRE.MatchString(address)) {
		return -1
	}

	// Find the first "@host". That text could still be part of the password, so use the last @ before the query.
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
