// Package instance kills the programs of an instance at random moments of a rollout, suspends it, cuts its power,
// changes its host, lets its certificates expire, and starts and stops it again and again. It counts what is lost and
// what is left. Flags such as -kills make a run shorter.
//
// It measures no speed: bench does.
package instance
