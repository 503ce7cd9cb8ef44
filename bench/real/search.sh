# A grid search of scikit-learn, whose workers are a pool of joblib.
prepare() { venv scikit-learn==1.6.1 numpy==2.2.6 scipy==1.15.3 joblib==1.4.2; }
toolchain() { ls -d /usr/lib/python3.*; }
clean() { rm -f output; }
run() {
    "$@" venv/bin/python -c "
from sklearn import datasets, ensemble, model_selection
samples, classes = datasets.make_classification(4000, 40, random_state=0)
forest = ensemble.RandomForestClassifier(50, random_state=0)
grid = {'max_depth': [6, 8, 10, 12], 'max_features': [4, 6], 'min_samples_split': [2, 8]}
search = model_selection.GridSearchCV(forest, grid, cv=3, n_jobs=${workers:--1}, refit=False)
print(search.fit(samples, classes).cv_results_['mean_test_score'])" > output
}
ideal() { place_python popen_loky; workers=$NODES run; }
result() { cat output; }
