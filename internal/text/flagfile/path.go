package flagfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strings"
)

// ExpandPath replaces a leading ~, ~USER or $HOME with the home directory. The shell does not expand paths in a
// configuration file, or the ~ in --flag=~/dir.
func ExpandPath(text string) (string, error) {
	first, rest, _ := strings.Cut(text, "/")
	userName, hasTilde := strings.CutPrefix(first, "~")
	switch {
	case first == "$HOME" || first == "${HOME}":
		userName = "" // the calling user
	case strings.HasPrefix(first, "$"):
		return "", fmt.Errorf("%s is not expanded here; write the whole path", first)
	case !hasTilde:
		return text, nil
	}

	dir, err := homeDir(userName)
	if err != nil {
		return "", fmt.Errorf("find the folder %s: %w", first, err)
	}
	return filepath.Join(dir, rest), nil
}

// homeDir returns the home directory of the named user. An empty name means the current user, or the user who ran sudo.
func homeDir(name string) (string, error) {
	var u *user.User
	var err error
	switch caller := os.Getenv("SUDO_UID"); {
	case name != "":
		u, err = user.Lookup(name)
	case caller != "" && os.Getuid() == 0:
		u, err = user.LookupId(caller) // under sudo, use the user who ran sudo instead of root
	case os.Getenv("HOME") != "":
		return os.Getenv("HOME"), nil
	default:
		u, err = user.Current()
	}

	if err != nil {
		return "", err
	}
	return u.HomeDir, nil
}

// ExpandFilePath is ExpandPath for a file that will be read into memory, such as a kubeconfig. It rejects devices and
// huge files. The file need not exist.
func ExpandFilePath(text string) (string, error) {
	path, err := ExpandPath(text)
	if err != nil {
		return "", err
	}

	file, err := os.Stat(path)
	switch {
	case err != nil: // a missing file is reported later, by the code that opens it
	case file.Mode()&fs.ModeDevice != 0 && path != os.DevNull:
		return "", errors.New("must be a file, not a device")
	case file.Mode().IsRegular() && file.Size() > 16<<20:
		return "", errors.New("the file is larger than 16 MiB")
	}
	return path, nil
}
