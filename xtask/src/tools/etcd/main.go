// Command etcd is a current etcd server for the long tests. Debian and conda-forge have only 3.4.
package main

import (
	"os"

	"go.etcd.io/etcd/server/v3/etcdmain"
)

func main() {
	etcdmain.Main(os.Args)
}
