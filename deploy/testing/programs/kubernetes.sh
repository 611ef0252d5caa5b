# shellcheck shell=bash
# Sourced by deploy/testing/programs.sh: the programs of deploy/testing/kubernetes, for --long.
: "${programs:?}"

# Only conda-forge has the servers of Kubernetes. Debian's containerd is unpacked, so that it cannot
# replace the container engine of this machine.
install_kubernetes() {
    has_micromamba || die "Kubernetes needs micromamba"
    conda_forge kubernetes kubernetes-{server,node,client}=1.34.3 etcd=3.4.16
    conda_forge coredns coredns=1.8.4
    install_helm
    unpack_with_libraries "$programs/containerd" containerd runc containernetworking-plugins
    packages iptables conntrack
}
