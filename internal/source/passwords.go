package source

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/source/nginx"
)

// PasswordSecret is a Secret that holds the users for basic authentication. It is parsed in both supported formats,
// because the Ingress or route chooses the format.
type PasswordSecret struct {
	Name          model.ObjectName
	htpasswdUsers gateway.Users // from the htpasswd file in the key "auth"
	usersFromKeys gateway.Users // each key is a user name, and its value the password hash
	checksum      [sha256.Size]byte
}

// MissingPasswordSecret returns a placeholder for an unavailable Secret. readErr says why minato cannot read the
// Secret, and is nil if the Secret does not exist.
func MissingPasswordSecret(name model.ObjectName, readErr error) *PasswordSecret {
	noUsers := gateway.Users{Problem: missingReason(readErr, reasonNoSecret)}
	return &PasswordSecret{Name: name, htpasswdUsers: noUsers, usersFromKeys: noUsers}
}

// ConvertPasswordSecret converts a Secret for basic authentication. It is pure, and the result exposes no passwords.
func ConvertPasswordSecret(secret *corev1.Secret) *PasswordSecret {
	out := &PasswordSecret{Name: model.NameOf(secret)}

	// Build an htpasswd file with one line for each key of the Secret. Also compute a checksum, with which changes can be
	// detected without keeping the passwords.
	var htpasswd bytes.Buffer
	digest := sha256.New()
	for _, user := range slices.Sorted(maps.Keys(secret.Data)) {
		fmt.Fprintf(&htpasswd, "%s:%s\n", user, secret.Data[user])
		fmt.Fprintf(digest, "%q:%q\n", user, secret.Data[user])
	}
	digest.Sum(out.checksum[:0])

	out.usersFromKeys = parseUsers(htpasswd.Bytes(), func(line nginx.InvalidLine) string {
		if _, isKey := secret.Data[line.User]; isKey {
			return fmt.Sprintf("key %q", line.User)
		}
		// A line that does not start with a key comes from a value that contains a line break.
		return "the second line of a value"
	})

	if file, ok := secret.Data["auth"]; ok {
		out.htpasswdUsers = parseUsers(file, func(line nginx.InvalidLine) string {
			return fmt.Sprintf("line %d", line.LineNumber)
		})
	} else {
		out.htpasswdUsers.Problem = `it has no key "auth"`
	}
	return out
}

// parseUsers parses an htpasswd file. describeLine names an invalid line for the warning, as in "line 3".
func parseUsers(htpasswd []byte, describeLine func(nginx.InvalidLine) string) gateway.Users {
	users, invalid := nginx.ParseHtpasswd(string(htpasswd))
	out := gateway.Users{Passwords: model.HidePasswords(newLoginChecker(users.CheckPassword).check)}

	switch {
	case len(invalid) > 0:
		out.Warning = fmt.Sprintf("%s lets nobody log in, because %s", describeLine(invalid[0]), invalid[0].Reason)
		if len(invalid) > 1 {
			out.Warning += fmt.Sprintf(" (and %d more)", len(invalid)-1)
		}
	case len(users) == 0:
		out.Warning = "it has no user, so nobody can log in"
	}
	return out
}

func (p *PasswordSecret) equal(other *PasswordSecret) bool {
	return p.checksum == other.checksum && p.htpasswdUsers.Problem == other.htpasswdUsers.Problem
}

// lookupUsers returns the users in a password Secret, in the format that keyPerUser selects.
func (j *joiner) lookupUsers(name model.ObjectName, keyPerUser bool) gateway.Users {
	secret := cmp.Or(j.PasswordSecrets.byName[name], MissingPasswordSecret(name, nil))
	if keyPerUser {
		return secret.usersFromKeys
	}
	return secret.htpasswdUsers
}

// resolveBasicAuthUsers resolves the users for the basic authentication of an Ingress. If their Secret is unusable, the
// Ingress fails closed.
func (j *joiner) resolveBasicAuthUsers(ing *model.Ingress) {
	if ing.Policy().Access == nil || ing.Policy().Access.Basic == nil {
		return
	}

	// Other copies of the Ingress point to the same structs, so modify copies.
	access := *ing.Policy().Access
	basic := *access.Basic
	access.Basic = &basic
	ing.EditPolicy().Access = &access

	name := model.ObjectName{Namespace: ing.Name.Namespace, Name: basic.Secret}
	users := j.lookupUsers(name, basic.KeyPerUser)
	basic.Passwords = users.Passwords

	if users.Problem != "" && basic.Secret != "" { // a missing Secret name has been reported already
		ing.FailClosed(fmt.Sprintf("basic authentication with Secret %s (%s)", basic.Secret, users.Problem))
	}
	if users.Warning != "" {
		ing.Findings.Add(model.SecretUnusable.Findingf("Secret %s: %s", basic.Secret, users.Warning))
	}
}

// PasswordSecretRefs returns the Secret that an Ingress uses for basic authentication, if any. ing may be nil.
func PasswordSecretRefs(ing *model.Ingress) []model.ObjectName {
	if ing == nil || ing.Policy().Access == nil || ing.Policy().Access.Basic == nil {
		return nil
	}
	return validRefsIfServed(ing, model.ObjectName{Namespace: ing.Name.Namespace, Name: ing.Policy().Access.Basic.Secret})
}
