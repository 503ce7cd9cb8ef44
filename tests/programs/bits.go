// Prints a digest of results whose last bits depend on whether Go has found FMA. With an argument it computes them until there is a
// file `moved`, and prints each digest that it got.
package main

import (
	"crypto/sha256"
	"fmt"
	"math"
	"os"
)

func digest() string {
	hash := sha256.New()
	for step := 0; step < 20000; step++ {
		fmt.Fprint(hash, math.Float64bits(math.Exp(float64(step)/999)))
	}
	return fmt.Sprintf("%x", hash.Sum(nil))
}

func main() {
	digests := map[string]bool{digest(): true}
	for waits := len(os.Args) > 1; waits; digests[digest()] = true {
		os.WriteFile("ready."+os.Args[1], nil, 0o644)
		_, err := os.Stat("moved")
		waits = err != nil
	}
	for each := range digests {
		fmt.Println(each)
	}
}
