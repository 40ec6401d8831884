# Resources that the nodes need even without a controller: the CRDs, the agent role and the
# admission policies. `helm uninstall` keeps them. manifests/crds applies these files directly with
# kustomize, so they must not use Helm values.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- ovnchassis.yaml
- ovnchassisnodes.yaml
- agent.yaml
- agent-own-node.yaml
- crd-protection.yaml
- node-account.yaml
