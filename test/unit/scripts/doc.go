// Package scripts has only tests: those of the Makefile and its scripts on machines that lack something. The machines
// are imitated by programs on the PATH.
package scripts
