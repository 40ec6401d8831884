apiVersion: v2
name: ovn-chassis
description: Runs, drains and restarts OVN chassis nodes on Kubernetes
type: application
version: 0.2.0
appVersion: 0.2.0
# Older versions ignore spec.managedBy and would start pods for the Jobs that the controller
# manages. The suffix allows versions such as 1.32.1-eks.
kubeVersion: ">=1.32.0-0"
