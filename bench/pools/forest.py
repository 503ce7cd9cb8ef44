"""A random forest whose trees are grown by two worker processes of joblib."""
import joblib
from sklearn.datasets import make_classification
from sklearn.ensemble import RandomForestClassifier

samples, classes = make_classification(30_000, 40, random_state=1)
with joblib.parallel_backend("loky"):
    RandomForestClassifier(120, n_jobs=2, random_state=1).fit(samples, classes)
