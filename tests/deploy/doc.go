// Package deploy runs the files in deploy/, or checks them with the programs that they are for.
package deploy
