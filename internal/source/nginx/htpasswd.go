package nginx

import (
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"regexp"
	"strings"

	"github.com/tg123/go-htpasswd"
)

// Users maps the user names in an htpasswd file to their password hashes. An unusable hash is nil.
type Users map[string]htpasswd.EncodedPasswd

// CheckPassword reports whether the user exists and has this password.
func (u Users) CheckPassword(user, password string) bool {
	return u[user] != nil && u[user].MatchesPassword(password)
}

// InvalidLine is a line of an htpasswd file that nobody can log in with.
type InvalidLine struct {
	LineNumber int
	User       string // empty if the line has no user name
	Reason     string // never quotes the line, which may contain a password
}

// ParseHtpasswd parses an htpasswd file as nginx does. Lines that begin with "#" are comments, a hash ends at the next
// colon, and only the first line for each user counts. Spaces are never trimmed.
func ParseHtpasswd(file string) (users Users, invalid []InvalidLine) {
	users = Users{}
	for i, line := range strings.Split(file, "\n") {
		line, _, _ = strings.Cut(line, "\r")
		if strings.TrimSpace(line) == "" || line[0] == '#' {
			continue
		}

		user, hash, hasColon := strings.Cut(line, ":")
		hash, _, _ = strings.Cut(hash, ":")
		_, isDuplicate := users[user]

		var reason string
		switch {
		case strings.HasPrefix(line, "\ufeff"):
			reason = "it begins with a byte order mark"
		case !hasColon || user == "":
			user = ""
			reason = "it does not begin with a user name and a colon"
		case isDuplicate:
			reason = "only the first line of a user counts"
		default:
			// An invalid hash is stored as nil, so that a later line for the same user still counts as a duplicate.
			users[user] = parseHash(hash)
			if users[user] == nil {
				reason = "it has no hash as `htpasswd` writes them, or a space beside it"
			}
		}

		if reason != "" {
			invalid = append(invalid, InvalidLine{LineNumber: i + 1, User: user, Reason: reason})
		}
	}
	return users, invalid
}

// hashFormats lists the supported password hashes. Their syntax is checked here, because the library accepts more than
// nginx does, and panics on some invalid round counts. The patterns also bound the time that a password check takes.
var hashFormats = []struct {
	pattern *regexp.Regexp
	parse   htpasswd.PasswdParser
}{
	{regexp.MustCompile(`^\$(apr1|1)\$[ -#%-~]{0,8}\$[./0-9A-Za-z]{22}$`), htpasswd.AcceptMd5},
	{regexp.MustCompile(`^\$2[abxy]\$(0[4-9]|1[0-9])\$[./0-9A-Za-z]{53}$`), htpasswd.AcceptBcrypt},
	{regexp.MustCompile(`^\$[56]\$(rounds=[1-9][0-9]{3,6}\$)?[!-#%-~]{1,16}\$[./0-9A-Za-z]{43,86}$`), parseSHACrypt},
	{regexp.MustCompile(`^\{SHA\}`), htpasswd.AcceptSha},
	{regexp.MustCompile(`^\{SSHA\}`), htpasswd.AcceptSsha},
	{regexp.MustCompile(`^\{PLAIN\}`), parsePlainPassword},
	{regexp.MustCompile(`^[./0-9A-Za-z]{13}$`), parseDESCrypt},
}

// parseHash parses a password hash in one of hashFormats. It returns nil if the hash is invalid.
func parseHash(hash string) htpasswd.EncodedPasswd {
	for _, format := range hashFormats {
		if !format.pattern.MatchString(hash) {
			continue
		}
		if password, err := format.parse(hash); err == nil {
			return password
		}
	}
	return nil
}

// parseSHACrypt parses a SHA-256 or SHA-512 crypt hash. It rejects a hash that has a round count but no salt.
func parseSHACrypt(hash string) (htpasswd.EncodedPasswd, error) {
	parts := strings.Split(hash, "$")
	salt := parts[len(parts)-2]
	if strings.HasPrefix(salt, "rounds=") {
		return nil, errors.New("no salt")
	}
	return htpasswd.AcceptCryptSha(hash)
}

// plainPassword is the digest of a password that an htpasswd file stores in plain text. Only the digest is kept, so
// that the password does not stay in memory.
type plainPassword [sha256.Size]byte

func parsePlainPassword(hash string) (htpasswd.EncodedPasswd, error) {
	password := strings.TrimPrefix(hash, "{PLAIN}")
	return plainPassword(sha256.Sum256([]byte(password))), nil
}

func (p plainPassword) MatchesPassword(password string) bool {
	sum := sha256.Sum256([]byte(password))
	return subtle.ConstantTimeCompare(p[:], sum[:]) == 1
}
