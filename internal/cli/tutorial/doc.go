// Package tutorial holds lessons about Services as data, in English and Japanese: their text, the commands for the
// learner, and the conditions that must be true after each step.
//
// Each language of a lesson has its own text file (see lessons/README), with the same commands and checks. A check
// provides a command that inspects the cluster, and describes how the result differs from the expected one. This
// package runs no commands itself; package guide leads the learner through a lesson.
package tutorial
