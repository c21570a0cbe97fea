# Trains a classifier for handwritten digits with TensorFlow's MultiWorkerMirroredStrategy. With
# `framework: tensorflow`, llmos sets TF_CONFIG for each task.
#
# Run `make frameworks` first to install TensorFlow and scikit-learn. scikit-learn includes the
# 1,797 images of the UCI handwritten digits data set.
#
#   llmos run --follow deploy/jobs/vision.yaml
name: vision
framework: tensorflow
retries: 3
lost_after: 10s
checkpoint: {keep: 3, ranks: first}
roles:
  - name: worker
    count: 2
    command: [bin/frameworks/wheels/bin/python, deploy/jobs/vision/train.py, --epochs, "12"]
    workdir: ../..
    env: {TF_CPP_MIN_LOG_LEVEL: 2, TF_NUM_INTRAOP_THREADS: 1, TF_NUM_INTEROP_THREADS: 2, OMP_NUM_THREADS: 1}
    resources: {cpu: 500m, memory: 2Gi}
    grace: 5s
