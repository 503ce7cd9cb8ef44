//! `--gpu`, with false drivers: `/dev/zero` is the device, and each side has a `libcuda.so.1` that tells which it is.

use crate::ssh::site::Site;

/// Makes both libraries, and a program that calls one.
const LIBRARIES: &str = r#"mkdir -p laptop driver/bin
for side in laptop driver; do echo "char *side(void) { return \"$side\"; }" | cc -xc -shared -fPIC -Wl,-soname,libcuda.so.1 -o $side/libcuda.so.550 -; done
ln -s libcuda.so.550 laptop/libcuda.so.1
echo 'char *side(void); int puts(); int main(void) { puts(side()); }' | cc -xc - -xnone laptop/libcuda.so.1 -o program
printf '#!/bin/sh\necho smi\n' > driver/bin/nvidia-smi; chmod +x driver/bin/nvidia-smi"#;

const SPECIFICATION: &str = r#"mkdir /run/cdi; cat > /run/cdi/nvidia.yaml <<END
cdiVersion: 0.5.0
kind: nvidia.com/gpu
devices:
- name: "0"
  containerEdits:
    deviceNodes:
    - {path: /dev/nvidia0, hostPath: /dev/zero}
containerEdits:
  env: [NVIDIA_VISIBLE_DEVICES=void]
  hooks:
  - {hookName: createContainer, path: /bin/touch, args: [touch, $PWD/hooked]}
  mounts:
  - {hostPath: $PWD/driver/libcuda.so.550, containerPath: /usr/lib64/libcuda.so.550, options: [ro]}
  - {hostPath: $PWD/driver/bin/nvidia-smi, containerPath: /usr/bin/nvidia-smi}
END
echo '{"cdiVersion": "0.5.0", "kind": "example.com/net", "devices": [{"name": "a", "containerEdits": {"env": ["OTHER=1"]}}]}' > /run/cdi/net.json"#;

/// Gives a host the device files of both makers, and a loader's cache that has the driver's library.
const DRIVERS: &str = r#"mkdir /run/dev; mount -t tmpfs -o mode=755 dev /run/dev; cp -a /dev/{null,zero,urandom,tty,fuse} /run/dev; mkdir /run/dev/dri
for name in nvidiactl nvidia-uvm nvidia0 kfd dri/renderD128; do cp -a /dev/zero /run/dev/$name; done; mount --bind /run/dev /dev
ldconfig -C /run/ld.so.cache -i $PWD/driver; mount --bind /run/ld.so.cache /etc/ld.so.cache"#;

#[test]
fn a_job_gets_the_devices_and_libraries_of_its_host_if_it_asks() {
    let Some(site) = Site::of(3) else { return };
    site.sh(1, LIBRARIES);
    site.sh(2, SPECIFICATION);
    site.sh(3, DRIVERS);
    let job = r#"export LD_LIBRARY_PATH=laptop CUDA_VISIBLE_DEVICES=7; W="mosexec -q --whole --linger 0"
        $W --ssh h2 sh -c './program; test ! -e /dev/nvidia0'
        $W --ssh h2 --gpu sh -c './program; nvidia-smi; head -c 3 /dev/nvidia0 | wc -c; echo $NVIDIA_VISIBLE_DEVICES $OTHER$CUDA_VISIBLE_DEVICES'
        $W --ssh h3 --gpu --via 'env CUDA_VISIBLE_DEVICES=1' sh -c './program; echo /dev/nvidia* /dev/kfd* /dev/dri/* $CUDA_VISIBLE_DEVICES'
        $W --ssh h4 --gpu echo run 2>&1; echo $?; test ! -e hooked"#;
    assert_eq!(
        site.sh(1, job),
        "laptop\ndriver\nsmi\n3\nvoid 7\ndriver\n/dev/nvidia-uvm /dev/nvidia0 /dev/nvidiactl /dev/kfd /dev/dri/renderD128 1\n\
         mosexec: --whole on h4: it has no GPU, by /etc/cdi, /var/run/cdi, /dev/nvidiactl and /dev/kfd: leave --gpu out, or use \
         another host\n125\n"
    );
}
