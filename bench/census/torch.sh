# PyTorch trains a small network on the CPU, with and without workers in its DataLoader.
variants() { printf '%s\n' plain workers; }
prepare() {
    packages python3-torch
    cat > train.py << 'END'
import sys, torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset
torch.manual_seed(1)
data = TensorDataset(torch.randn(1024, 3, 32, 32), torch.randint(10, (1024,)))
net = nn.Sequential(nn.Conv2d(3, 16, 3), nn.ReLU(), nn.Conv2d(16, 16, 3), nn.ReLU(), nn.Flatten(), nn.Linear(16 * 28 * 28, 10))
optimizer = torch.optim.SGD(net.parameters(), 0.01)
for epoch in range(6):
    for x, y in DataLoader(data, 64, shuffle=True, num_workers=2 if sys.argv[1] == "workers" else 0):
        optimizer.zero_grad()
        loss = nn.functional.cross_entropy(net(x), y)
        loss.backward()
        optimizer.step()
    print(f"{loss.item():.3f}")
END
}
has_threads() { :; }
clean() { rm -f output; }
run() { "$@" /usr/bin/python3 train.py "$VARIANT" > output; }
result() { cat output; }
