//go:build tools

// Package kubernetes pins the release of kube-apiserver that the checks run on detcd; run.sh builds it.
package kubernetes

import _ "k8s.io/kubernetes/cmd/kube-apiserver"
