package nginx

import (
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"regexp"
	"strings"

	"github.com/tg123/go-htpasswd"
)

// Users are those of a file of passwords. A user whose hash cannot be used has nil.
type Users map[string]htpasswd.EncodedPasswd

// Match reports whether a user has this password.
func (u Users) Match(user, password string) bool {
	return u[user] != nil && u[user].MatchesPassword(password)
}

// InvalidLine is a line of a file of passwords with which nobody can log in.
type InvalidLine struct {
	Number int
	User   string // empty if the line has none
	Reason string // it has no part of the line
}

// ParseHtpasswd reads a file of passwords as nginx does. Lines that begin with "#" are comments, a hash ends at the
// next colon, and only the first line of a user counts. Spaces are never removed.
func ParseHtpasswd(file string) (users Users, unusable []InvalidLine) {
	users = Users{}
	for i, line := range strings.Split(file, "\n") {
		if line, _, _ = strings.Cut(line, "\r"); strings.TrimSpace(line) == "" || line[0] == '#' {
			continue
		}

		user, hash, ok := strings.Cut(line, ":")
		hash, _, _ = strings.Cut(hash, ":")
		why := ""
		switch _, known := users[user]; {
		case strings.HasPrefix(line, "\ufeff"):
			why = "it begins with a byte order mark"
		case !ok || user == "":
			user = ""
			why = "it does not begin with a user name and a colon"
		case known:
			why = "only the first line of a user counts"
		default:
			users[user] = parseHash(hash)
			if users[user] == nil {
				why = "it has no hash as `htpasswd` writes them, or a space beside it"
			}
		}

		if why != "" {
			unusable = append(unusable, InvalidLine{i + 1, user, why})
		}
	}
	return users, unusable
}

// hashFormats are the ways to store a password. Their forms are checked here, because the library accepts more than nginx,
// and panics on some invalid numbers of rounds. They also bound the time that a check takes.
var hashFormats = []struct {
	form *regexp.Regexp
	read htpasswd.PasswdParser
}{
	{regexp.MustCompile(`^\$(apr1|1)\$[ -#%-~]{0,8}\$[./0-9A-Za-z]{22}$`), htpasswd.AcceptMd5},
	{regexp.MustCompile(`^\$2[abxy]\$(0[4-9]|1[0-9])\$[./0-9A-Za-z]{53}$`), htpasswd.AcceptBcrypt},
	{regexp.MustCompile(`^\$[56]\$(rounds=[1-9][0-9]{3,6}\$)?[!-#%-~]{1,16}\$[./0-9A-Za-z]{43,86}$`), parseSHACrypt},
	{regexp.MustCompile(`^\{SHA\}`), htpasswd.AcceptSha},
	{regexp.MustCompile(`^\{SSHA\}`), htpasswd.AcceptSsha},
	{regexp.MustCompile(`^\{PLAIN\}`), parsePlainPassword},
	{regexp.MustCompile(`^[./0-9A-Za-z]{13}$`), parseDESCrypt},
}

// parseHash returns nil if no password can have this hash.
func parseHash(hash string) htpasswd.EncodedPasswd {
	for _, h := range hashFormats {
		if h.form.MatchString(hash) {
			if p, err := h.read(hash); err == nil {
				return p
			}
		}
	}
	return nil
}

// parseSHACrypt refuses a hash that has rounds in the place of its salt.
func parseSHACrypt(hash string) (htpasswd.EncodedPasswd, error) {
	if parts := strings.Split(hash, "$"); strings.HasPrefix(parts[len(parts)-2], "rounds=") {
		return nil, errors.New("no salt")
	}
	return htpasswd.AcceptCryptSha(hash)
}

// plainPassword is the digest of a password that a file has in plain text, so that memory does not have it too.
type plainPassword [sha256.Size]byte

func parsePlainPassword(hash string) (htpasswd.EncodedPasswd, error) {
	return plainPassword(sha256.Sum256([]byte(strings.TrimPrefix(hash, "{PLAIN}")))), nil
}

func (p plainPassword) MatchesPassword(password string) bool {
	sum := sha256.Sum256([]byte(password))
	return subtle.ConstantTimeCompare(p[:], sum[:]) == 1
}
